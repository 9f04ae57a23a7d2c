//! Generates `docs/configuration.md` from the schema and the hand-written `reference.md`.

use std::fmt::Write as _;

use super::annotated::flow;
use super::change;
use super::owned::{self, Owned, VARIABLES};
use super::schema::{Kind, Subschema, schema};
use crate::base::names::{
    COREDNS, ETCD, FLANNEL, KUBE_APISERVER, KUBE_CONTROLLER_MANAGER, KUBE_PROXY, KUBE_SCHEDULER, KUBELET,
};

const TEMPLATE: &str = include_str!("reference.md");

/// Returns the reference of all settings.
pub fn reference() -> String {
    let schema = schema();
    let mut sections = Vec::new();
    collect("", Subschema::root(&schema), &mut sections);
    let settings: Vec<_> = sections.iter().map(|section| section.text(&sections)).collect();
    TEMPLATE
        .replace("<!-- settings -->\n", &settings.join("\n"))
        .replace("<!-- changes -->\n", &change::table())
        .replace("<!-- owned -->\n", &owned())
}

/// Lists the paths of all settings, those of groups of one type once.
pub fn settings() -> Vec<String> {
    let schema = schema();
    let mut sections = Vec::new();
    collect("", Subschema::root(&schema), &mut sections);
    let of = |section: &Section<'_>| {
        let outer = &section.paths[0];
        let dot = if outer.is_empty() { "" } else { "." };
        let fields = section.schema.fields().into_iter().filter(|(_, field)| field.group().is_none());
        fields.map(|(name, _)| format!("{outer}{dot}{name}")).collect::<Vec<_>>()
    };
    sections.iter().flat_map(of).collect()
}

/// A group of settings.
struct Section<'a> {
    /// The paths of all settings with this group.
    paths: Vec<String>,
    schema: Subschema<'a>,
}

/// Collects every group once, outer groups first.
fn collect<'a>(path: &str, schema: Subschema<'a>, sections: &mut Vec<Section<'a>>) {
    let known = |section: &&mut Section<'_>| section.schema.type_name() == schema.type_name();
    if let Some(section) = sections.iter_mut().find(known) {
        section.paths.push(path.to_owned());
        return;
    }
    sections.push(Section { paths: vec![path.to_owned()], schema });
    for (name, field) in schema.fields() {
        if let Some(group) = field.group() {
            let dot = if path.is_empty() { "" } else { "." };
            let items = if field.kind() == Kind::List { "[]" } else { "" };
            collect(&format!("{path}{dot}{name}{items}"), group, sections);
        }
    }
}

impl Section<'_> {
    fn title(&self) -> String {
        if self.paths[0].is_empty() { "Top level".into() } else { format!("`{}`", self.paths[0]) }
    }

    fn anchor(&self) -> String {
        let kept = |c: &char| c.is_alphanumeric() || matches!(c, '-' | ' ');
        self.title().to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")
    }

    fn text(&self, all: &[Self]) -> String {
        let mut text = format!("### {}\n\n{}\n", self.title(), one_line(self.schema.type_description()));
        if self.paths.len() > 1 {
            let others: Vec<_> = self.paths[1..].iter().map(|path| format!("`{path}`")).collect();
            let _ = writeln!(text, "\nThe same settings apply to {}.", others.join(", "));
        }
        text.push_str("\n| setting | type | default | description |\n| --- | --- | --- | --- |\n");
        for (name, field) in self.schema.fields() {
            let is_group =
                |section: &&Self| field.group().is_some_and(|g| g.type_name() == section.schema.type_name());
            let group = all.iter().find(is_group);
            let kind = match (group, field.kind()) {
                (Some(section), Kind::List) => format!("list of [settings](#{})", section.anchor()),
                (Some(section), _) => format!("[settings](#{})", section.anchor()),
                (None, _) => type_of(field),
            };
            let default = match field.default().filter(|default| !default.is_null()) {
                Some(default) if group.is_none() => format!("`{}`", flow(default)),
                None if self.schema.requires(name) => "required".into(),
                _ => String::new(),
            };
            let words = field.words().into_iter().filter(|(_, meaning)| !meaning.is_empty());
            let words = words.map(|(word, meaning)| format!("<br>`{word}`: {}", one_line(meaning)));
            let description = one_line(field.description()) + &words.collect::<String>();
            let _ = writeln!(text, "| `{name}` | {kind} | {default} | {} |", description.replace('|', "\\|"));
        }
        text
    }
}

fn type_of(schema: Subschema<'_>) -> String {
    match schema.kind() {
        Kind::Enum => {
            let words: Vec<_> = schema.words().iter().map(|(word, _)| format!("`{word}`")).collect();
            words.join(", ")
        }
        Kind::Bool => "`true` or `false`".into(),
        Kind::Number => "number".into(),
        Kind::List if schema.is_cidr() => "CIDR, or list of two".into(),
        Kind::List => format!("list of {}", schema.item().map(plural).unwrap_or_default()),
        Kind::Map => format!("map of {}", schema.entry().map(plural).unwrap_or_default()),
        Kind::Object => "settings".into(),
        Kind::String if schema.is_ip_address() => "IP address".into(),
        Kind::String => match schema.type_name() {
            Some("Quantity") => "[quantity](#quantities)".into(),
            Some("FlagValue" | "Scalar") => "value".into(),
            Some(_) | None if schema.accepts_anything() => "value".into(),
            Some(_) | None => "string".into(),
        },
    }
}

fn plural(schema: Subschema<'_>) -> String {
    let name = type_of(schema);
    match name.split_once(" of ") {
        Some((collection, items)) => format!("{collection}s of {items}"),
        None => format!("{name}{}", if name.ends_with('s') { "es" } else { "s" }),
    }
}

/// Joins the lines of a doc comment.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the table of flags, fields and variables that cannot be overridden.
fn owned() -> String {
    let components = [
        KUBE_APISERVER,
        KUBE_CONTROLLER_MANAGER,
        KUBE_SCHEDULER,
        ETCD,
        KUBE_PROXY,
        FLANNEL,
        COREDNS,
        KUBELET,
    ];
    let mut text = String::from("| of | names | reason: it … |\n| --- | --- | --- |\n");
    let mut rows = |of: &str, owned: &[Owned]| {
        for owned in owned {
            let names: Vec<_> = owned.names.iter().map(|name| format!("`{name}`")).collect();
            let _ = writeln!(text, "| {of} | {} | {} |", names.join(", "), owned.reason);
        }
    };
    for component in components {
        rows(&format!("flags of {component}"), owned::flags(component));
        rows(&format!("`config` of {component}"), owned::fields(component));
    }
    rows("environment of all", &[VARIABLES]);
    text
}
