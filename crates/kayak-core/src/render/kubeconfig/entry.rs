//! The entry of a cluster in a user's kubeconfig, which may have entries of other clusters.

use serde_json::{Map, Value, json};

use super::embedded_user;
use super::files::Summary;
use crate::object::{list, to_yaml};
use crate::pki::{Pair, Secret};

/// An invalid kubeconfig. The message contains nothing of the file, which holds keys.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    #[error("it is not valid YAML (line {0})")]
    Syntax(u64),
    #[error("it is not a valid kubeconfig: {0} is malformed")]
    Shape(&'static str),
}

/// A cluster, a user and a context with the same name.
pub struct Entry {
    name: String,
    cluster: Value,
    user: Value,
    namespace: Option<String>,
}

/// The lists of a kubeconfig, each with the field of its items besides `name`.
const LISTS: [(&str, &str); 3] = [("clusters", "cluster"), ("users", "user"), ("contexts", "context")];

impl Entry {
    /// Creates an entry from the first cluster and user of a kubeconfig.
    pub fn new(name: String, kubeconfig: &str) -> Result<Self, EntryError> {
        let file = parse(kubeconfig)?;
        let take = |pointer: &str, what| {
            file.pointer(pointer).filter(|value| value.is_object()).cloned().ok_or(EntryError::Shape(what))
        };
        let (cluster, user) = (take("/clusters/0/cluster", "clusters")?, take("/users/0/user", "users")?);
        Ok(Self { name, cluster, user, namespace: None })
    }

    #[must_use]
    pub fn with_server(mut self, server: &str) -> Self {
        self.cluster["server"] = server.into();
        self
    }

    /// Replaces the client certificate.
    #[must_use]
    pub fn with_client(mut self, client: &Pair) -> Self {
        self.user = embedded_user(client);
        self
    }

    /// Sets the default namespace.
    #[must_use]
    pub fn with_namespace(mut self, namespace: String) -> Self {
        self.namespace = Some(namespace);
        self
    }

    /// Returns a kubeconfig with only this entry.
    pub fn to_kubeconfig(&self) -> Secret {
        self.put_into(Map::new(), true)
    }

    /// Adds the entry to a kubeconfig, or replaces the entry of this name. `switch` makes it the current context. Keeps
    /// everything else, also unknown fields, but no comments, like `kubectl config`.
    pub fn merged_into(&self, text: &str, switch: bool) -> Result<Secret, EntryError> {
        Ok(self.put_into(well_formed(text)?, switch))
    }

    fn put_into(&self, mut file: Map<String, Value>, switch: bool) -> Secret {
        let name = &self.name;
        file.entry("apiVersion").or_insert_with(|| "v1".into());
        file.entry("kind").or_insert_with(|| "Config".into());
        let mut context = json!({ "cluster": name, "user": name });
        if let Some(namespace) = &self.namespace {
            context["namespace"] = namespace.as_str().into();
        }
        let values = [self.cluster.clone(), self.user.clone(), context];
        for ((list, field), value) in LISTS.into_iter().zip(values) {
            let mut items = take_items(&mut file, list);
            put(&mut items, json!({ "name": name, field: value }));
            file.insert(list.into(), items.into());
        }
        if switch {
            file.insert("current-context".into(), name.as_str().into());
        }
        Secret::new(to_yaml(&file.into()))
    }
}

/// Describes a kubeconfig with regard to the entry `name`.
pub fn summarize(name: &str, text: &str) -> Result<Summary, EntryError> {
    let file = Value::from(well_formed(text)?);
    Ok(Summary {
        current_context: file["current-context"].as_str().filter(|it| !it.is_empty()).map(str::to_owned),
        has_entry: LISTS.iter().flat_map(|(items, _)| list(&file[items])).any(|item| item["name"] == name),
        has_other_contexts: list(&file["contexts"]).any(|item| item["name"] != name),
    })
}

/// Sets the current context of a kubeconfig.
pub fn with_context(name: &str, text: &str) -> Result<Secret, EntryError> {
    let mut file = well_formed(text)?;
    file.insert("current-context".into(), name.into());
    Ok(Secret::new(to_yaml(&file.into())))
}

/// Removes an entry from a kubeconfig. Returns `None` if the file does not name the entry.
pub fn without(name: &str, text: &str) -> Result<Option<Secret>, EntryError> {
    let mut file = well_formed(text)?;
    let mut found = false;
    for (list, _) in LISTS {
        let mut items = take_items(&mut file, list);
        let before = items.len();
        items.retain(|item| item["name"] != name);
        found |= items.len() < before;
        file.insert(list.into(), items.into());
    }
    if file.get("current-context").is_some_and(|current| current == name) {
        file.insert("current-context".into(), "".into());
        found = true;
    }
    Ok(found.then(|| Secret::new(to_yaml(&file.into()))))
}

fn parse(text: &str) -> Result<Value, EntryError> {
    serde_saphyr::from_str(text).map_err(|e| EntryError::Syntax(e.location().map_or(0, |at| at.line())))
}

/// Parses a kubeconfig and validates the fields that are changed here.
fn well_formed(text: &str) -> Result<Map<String, Value>, EntryError> {
    let file = match parse(text)? {
        Value::Null => Map::new(),
        Value::Object(file) => file,
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err(EntryError::Shape("the file"));
        }
    };
    for (field, wanted) in [("apiVersion", "v1"), ("kind", "Config")] {
        if file.get(field).is_some_and(|value| !value.is_null() && value != wanted) {
            return Err(EntryError::Shape(field));
        }
    }
    for (list, _) in LISTS {
        let fits = match file.get(list) {
            None | Some(Value::Null) => true,
            Some(Value::Array(items)) => items.iter().all(|item| item["name"].is_string()),
            Some(_) => false,
        };
        if !fits {
            return Err(EntryError::Shape(list));
        }
    }
    let current = file.get("current-context");
    if current.is_some_and(|current| !current.is_null() && !current.is_string()) {
        return Err(EntryError::Shape("current-context"));
    }
    Ok(file)
}

/// Removes a list and returns its items.
fn take_items(file: &mut Map<String, Value>, list: &str) -> Vec<Value> {
    match file.remove(list) {
        Some(Value::Array(items)) => items,
        // `well_formed` accepts only `null` besides.
        Some(_) | None => Vec::new(),
    }
}

/// Replaces the item of this name, or appends it.
fn put(items: &mut Vec<Value>, item: Value) {
    let at = items.iter().position(|other| other["name"] == item["name"]).unwrap_or(items.len());
    items.retain(|other| other["name"] != item["name"]);
    items.insert(at, item);
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "clusters: [{ name: c, cluster: { server: 'https://10.254.0.2:6443', certificate-authority-data: Q0E= } }]\n\
                       users: [{ name: u, user: { client-key-data: S0VZ } }]\n";

    const OTHERS: &str = "\
apiVersion: v1
kind: Config
preferences: { colors: true }
current-context: work
clusters:
- name: kayak-home
  cluster: { server: https://192.0.2.1:6443, old: yes }
- name: work
  cluster: { server: https://work.example, tls-server-name: 'yes', x-unknown: { a: [1, null] } }
users:
- name: work
  user: { exec: { apiVersion: client.authentication.k8s.io/v1, command: login, args: ['007', 'on'] } }
contexts: null
extensions:
- name: minikube.sigs.k8s.io
  extension: { last-update: Sat, 21 Nov 2026 }
";

    fn entry() -> Entry {
        Entry::new("kayak-home".into(), OWN).unwrap()
    }

    fn value(text: &Secret) -> Value {
        serde_saphyr::from_str(text.expose()).unwrap()
    }

    #[test]
    fn merged_entry_replaces_only_the_entry_of_its_name() {
        let merged = entry().merged_into(OTHERS, false).unwrap();
        let (before, after) = (parse(OTHERS).unwrap(), value(&merged));
        for kept in ["preferences", "current-context", "extensions", "apiVersion", "kind"] {
            assert_eq!(before[kept], after[kept], "{kept}");
        }
        assert_eq!(after["clusters"][1], before["clusters"][1]);
        assert_eq!(after["users"][0], before["users"][0]);
        let cluster = json!({ "server": "https://10.254.0.2:6443", "certificate-authority-data": "Q0E=" });
        assert_eq!(after["clusters"][0], json!({ "name": "kayak-home", "cluster": cluster }), "in its place");
        assert_eq!(after["users"][1], json!({ "name": "kayak-home", "user": { "client-key-data": "S0VZ" } }));
        let context = json!({ "cluster": "kayak-home", "user": "kayak-home" });
        assert_eq!(after["contexts"], json!([{ "name": "kayak-home", "context": context }]));
    }

    #[test]
    fn strings_that_yaml_1_1_misreads_stay_quoted() {
        // kubectl reads YAML 1.1, where unquoted `yes`, `on` and `007` are not strings.
        let text = entry().merged_into(OTHERS, false).unwrap();
        for quoted in ["yes", "on", "007"] {
            let found = ['"', '\''].iter().any(|q| text.expose().contains(&format!("{q}{quoted}{q}")));
            assert!(found, "{quoted}");
        }
    }

    #[test]
    fn merging_again_changes_nothing() {
        let once = entry().merged_into(OTHERS, true).unwrap();
        let twice = entry().merged_into(once.expose(), false).unwrap();
        assert_eq!(once.expose(), twice.expose());
    }

    #[test]
    fn current_context_is_read_and_set() {
        let current = |text: &str| summarize("kayak-home", text).unwrap().current_context;
        for unset in ["", "# mine\n", "current-context: \"\"\n", "current-context:\nclusters: []\n"] {
            assert_eq!(current(unset), None, "{unset}");
        }
        for switched in [entry().merged_into(OTHERS, true), with_context("kayak-home", OTHERS)] {
            assert_eq!(current(switched.unwrap().expose()).as_deref(), Some("kayak-home"));
        }
        let expected =
            Summary { current_context: Some("work".into()), has_entry: true, has_other_contexts: false };
        assert_eq!(summarize("kayak-home", OTHERS).unwrap(), expected);
    }

    #[test]
    fn invalid_kubeconfig_is_rejected_without_showing_its_content() {
        let error = |text| entry().merged_into(text, false).err().unwrap();
        let broken = error("users:\n- name: [\n  key: SECRET");
        assert!(matches!(broken, EntryError::Syntax(_)) && !broken.to_string().contains("SECRET"));
        assert_eq!(error("users: SECRET"), EntryError::Shape("users"));
        assert_eq!(error("[]"), EntryError::Shape("the file"));
        assert_eq!(error("kind: Pod"), EntryError::Shape("kind"));
        assert_eq!(error("contexts: [{ context: {} }]"), EntryError::Shape("contexts"));
        assert_eq!(error("clusters: [1]"), EntryError::Shape("clusters"));
        assert!(without("x", "users: 1").is_err());
    }

    #[test]
    fn entry_is_removed_completely() {
        let merged = entry().merged_into(OTHERS, true).unwrap();
        let after = value(&without("kayak-home", merged.expose()).unwrap().unwrap());
        assert!(!after.to_string().contains("kayak-home"), "{after}");
        assert_eq!(after["clusters"].as_array().unwrap().len(), 1);
        assert!(without("kayak-home", &after.to_string()).unwrap().is_none(), "there is no entry left");
    }

    #[test]
    fn entry_can_have_another_client_server_and_namespace() {
        let client = Pair { certificate: "CRT".into(), key: Secret::new("KEY".into()) };
        let entry = entry()
            .with_server("https://home.example:6443")
            .with_client(&client)
            .with_namespace("web".into());
        let alone = value(&entry.to_kubeconfig());
        assert_eq!(alone["clusters"][0]["cluster"]["server"], "https://home.example:6443");
        assert_eq!(
            alone["users"][0]["user"],
            json!({ "client-certificate-data": "Q1JU", "client-key-data": "S0VZ" })
        );
        assert_eq!(alone["contexts"][0]["context"]["namespace"], "web");
        assert_eq!(alone["current-context"], "kayak-home");
    }
}
