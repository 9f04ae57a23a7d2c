//! Users with their own client certificate.

use serde_json::json;

use crate::cluster::Cluster;
use crate::config::is_dns_label;
use crate::object::{Object, object};
use crate::pki::{Authority, CertificateSpec, LEAF_DAYS, Usage, certificates};

/// The limit of X.509 for a common name and for an organization.
const MAX_LENGTH: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub groups: Vec<String>,
    /// Rights in addition to those of the groups.
    pub role: Option<Role>,
    /// Where the role applies, and the default namespace of the kubeconfig. `None` means all namespaces.
    pub namespace: Option<String>,
}

/// The user-facing ClusterRoles of Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    View,
    Edit,
    Admin,
    ClusterAdmin,
}

impl Role {
    pub const ALL: [Self; 4] = [Self::View, Self::Edit, Self::Admin, Self::ClusterAdmin];

    pub fn name(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Edit => "edit",
            Self::Admin => "admin",
            Self::ClusterAdmin => "cluster-admin",
        }
    }

    /// Describes what the role allows when it applies to all namespaces, `kube-system` included.
    pub fn in_all_namespaces(self) -> &'static str {
        match self {
            Self::View => {
                "see all objects but Secrets in every namespace, `kube-system` included, and the logs of every pod"
            }
            Self::Edit => {
                "read every Secret, `kube-system` included, and run pods as root on every node: \
                 in practice, control the whole cluster"
            }
            Self::Admin => {
                "read every Secret, `kube-system` included, run pods as root on every node, and give others the \
                 same rights: in practice, control the whole cluster"
            }
            Self::ClusterAdmin => "do everything in the whole cluster",
        }
    }
}

impl User {
    /// Returns the errors in the names of the user, the groups and the namespace.
    pub fn problems(&self, cluster: &Cluster) -> Vec<String> {
        let is_component =
            |own: &CertificateSpec| own.authority == Authority::Kubernetes && own.common_name == self.name;
        let mut problems: Vec<_> = name_problem("user", &self.name).into_iter().collect();
        if problems.is_empty() && certificates(cluster).iter().any(is_component) {
            problems.push(format!("`{}` is the user name of a cluster component", self.name));
        }
        problems.extend(self.groups.iter().filter_map(|group| name_problem("group", group)));
        if let Some(namespace) = self.namespace.as_deref().filter(|namespace| !is_dns_label(namespace)) {
            problems.push(format!("`{namespace}` is not a valid namespace name"));
        }
        problems
    }

    pub fn certificate(&self) -> CertificateSpec {
        CertificateSpec {
            id: self.name.clone(),
            authority: Authority::Kubernetes,
            common_name: self.name.clone(),
            organizations: self.groups.clone(),
            usage: Usage::Client,
            names: Vec::new(),
            addresses: Vec::new(),
            days: LEAF_DAYS,
        }
    }

    /// Returns the RoleBinding or ClusterRoleBinding for the role. No other binding of kayak has its prefix.
    pub fn binding(&self) -> Option<Object> {
        let role = self.role?.name();
        let kind = if self.namespace.is_some() { "RoleBinding" } else { "ClusterRoleBinding" };
        let mut metadata = json!({ "name": format!("kayak:user:{}", self.name) });
        if let Some(namespace) = &self.namespace {
            metadata["namespace"] = namespace.as_str().into();
        }
        Some(object(json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": kind,
            "metadata": metadata,
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
            "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": self.name }],
        })))
    }
}

/// Rejects names that give rights which no role can take away, since Kubernetes cannot revoke a certificate: members
/// of `system:masters` bypass RBAC, and other reserved names belong to components of the cluster.
fn name_problem(what: &str, name: &str) -> Option<String> {
    if let Some(prefix) = ["system:", "kayak:"].into_iter().find(|prefix| name.starts_with(prefix)) {
        return Some(format!(
            "the {what} name `{name}` starts with `{prefix}`, which is reserved for the cluster"
        ));
    }
    // The API server does not accept `/` and `%` in the name of the binding.
    let is_invalid = |c: char| c.is_control() || matches!(c, '/' | '%');
    let is_valid =
        (1..=MAX_LENGTH).contains(&name.chars().count()) && !name.contains(is_invalid) && name.trim() == name;
    let rule = format!("use 1 to {MAX_LENGTH} characters without `/` and `%`");
    (!is_valid).then(|| format!("`{}` is not a valid {what} name: {rule}", name.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;

    fn cluster() -> Cluster {
        resolve("").unwrap()
    }

    fn user(name: &str, groups: &[&str]) -> User {
        let groups = groups.iter().map(|&group| group.into()).collect();
        User { name: name.into(), groups, role: None, namespace: None }
    }

    #[test]
    fn invalid_and_reserved_names_are_rejected() {
        let long = "x".repeat(65);
        for name in [
            "",
            " x",
            "x/y",
            "x%",
            "x\n",
            &long,
            "system:admin",
            "kayak:agent:controller-0",
            "kubernetes-admin",
            "kube-apiserver-kubelet-client",
        ] {
            assert_eq!(user(name, &[]).problems(&cluster()).len(), 1, "{name}");
        }
        for group in ["system:masters", "system:nodes", "kayak:agents", ""] {
            assert_eq!(user("anna", &["developers", group]).problems(&cluster()).len(), 1, "{group}");
        }
        assert!(user("anna@example.org", &["developers", "on call"]).problems(&cluster()).is_empty());
        let wrong = User { namespace: Some("A/b".into()), ..user("anna", &[]) };
        assert_eq!(wrong.problems(&cluster()), ["`A/b` is not a valid namespace name"]);
    }

    #[test]
    fn role_is_bound_in_one_namespace_or_in_all() {
        let anna = User { role: Some(Role::Edit), ..user("anna", &[]) };
        let everywhere = anna.binding().unwrap();
        assert_eq!(everywhere.id().to_string(), "clusterrolebinding/kayak:user:anna");
        assert_eq!(everywhere.value()["roleRef"]["name"], "edit");
        let namespaced = User { namespace: Some("web".into()), ..anna }.binding().unwrap();
        assert_eq!(namespaced.id().to_string(), "rolebinding/web/kayak:user:anna");
        assert!(user("anna", &["developers"]).binding().is_none());
    }
}
