//! Creates kubeconfigs for other users.

use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::object::Object;
use kayak_core::render::kubeconfig::entry::Entry;
use kayak_core::render::user::{Role, User};
use kayak_engine::api;
use kayak_engine::store::{asset_dir, keystore};
use serde_json::json;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::args::lifetime;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::host::atomic_write;
use crate::host::invoking_user::InvokingUser;
use crate::output::{self, Output};

#[derive(clap::Args)]
pub struct UserArgs {
    /// Print a kubeconfig with a new client certificate for this user
    #[arg(long = "for", id = "user", value_name = "USER")]
    name: Option<String>,

    /// Add the user to a group; may be repeated
    #[arg(long = "group", value_name = "GROUP", requires = "user")]
    groups: Vec<String>,

    /// How long the certificate is valid, such as `30d`, `12h`, `90m` or `45s`; at most as long as its CA
    #[arg(long, value_name = "TIME", requires = "user", default_value = "365d", value_parser = lifetime)]
    lifetime: Duration,

    /// Give the user a role, in addition to the rights of the groups, with a binding `kayak:user:USER`
    #[arg(long, requires = "user", value_parser = role, value_name = "view|edit|admin|cluster-admin")]
    role: Option<Role>,

    /// Limit the role to a namespace; without this option, kayak asks before it gives the role in all namespaces
    #[arg(long, value_name = "NAMESPACE", requires = "user")]
    namespace: Option<String>,

    /// Do not ask before giving a role in all namespaces
    #[arg(short, long, requires = "user")]
    yes: bool,

    /// Write the kubeconfig to a private file instead
    #[arg(short = 'o', long = "file", value_name = "FILE", requires = "user")]
    file: Option<Utf8PathBuf>,
}

impl UserArgs {
    pub fn is_given(&self) -> bool {
        self.name.is_some()
    }
}

fn role(name: &str) -> Result<Role, String> {
    let names = Role::ALL.map(Role::name).join(", ");
    Role::ALL.into_iter().find(|role| role.name() == name).ok_or_else(|| format!("one of {names}"))
}

/// `admin` is the administrator's kubeconfig, which is used to create the binding.
pub fn run(
    cx: &Context,
    cluster: &str,
    admin: &str,
    entry: Entry,
    args: &UserArgs,
) -> Result<ExitCode, CommandError> {
    let directory = cx.admin_assets(cluster)?;
    let user = User {
        name: args.name.clone().unwrap_or_default(),
        groups: args.groups.clone(),
        role: args.role,
        namespace: args.namespace.clone(),
    };
    let problems = user.problems(&asset_dir::read(&directory)?.cluster);
    if !problems.is_empty() {
        return Err(CommandError::usage(problems.join("\n"))
            .hint("no certificate was issued; `--role cluster-admin` gives all rights, and can be revoked"));
    }
    confirm(&user, args.yes)?;
    // Before the certificate is issued, which cannot be revoked.
    if let Some(binding) = user.binding() {
        bind(admin, &binding)?;
    }
    let store = asset_dir::read_keys(&directory)?;
    let now = OffsetDateTime::now_utc();
    let (pair, expiry) = keystore::issue(&user.certificate(), &store, now, args.lifetime)?;
    let entry = entry.with_client(&pair);
    let entry = match &args.namespace {
        Some(namespace) => entry.with_namespace(namespace.clone()),
        None => entry,
    };
    output(cx, &entry, &user, expiry, args.file.as_deref())
}

/// Asks before a role is given in all namespaces: few users know that `edit` then controls the whole cluster.
fn confirm(user: &User, yes: bool) -> Result<(), CommandError> {
    let (Some(role), None) = (user.role, &user.namespace) else { return Ok(()) };
    let (name, role, rights) = (&user.name, role.name(), role.in_all_namespaces());
    output::note(&format!("without a namespace, `{role}` lets `{name}` {rights}"));
    if yes || output::confirm(&format!("Give `{name}` the role `{role}` in all namespaces?")) {
        return Ok(());
    }
    Err(CommandError::usage("no role was given, and no certificate was issued")
        .hint("`--namespace NAMESPACE` limits the role to a namespace")
        .hint("in scripts, `--yes` gives it in all namespaces"))
}

fn bind(admin: &str, binding: &Object) -> Result<(), CommandError> {
    let applied = block_on(async {
        let client = api::client(admin).await?;
        Ok(api::force_apply(&client, binding).await)
    });
    let error = match applied {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) if error.lacks_namespace() => return Err(no_namespace(binding)),
        Ok(Err(error)) => error.into(),
        Err(error) => error,
    };
    let binding = kubectl_name(binding);
    Err(error
        .hint(format!("no certificate was issued; `kayak kubectl delete {binding}` revokes an earlier role")))
}

fn no_namespace(binding: &Object) -> CommandError {
    let name = binding.id().namespace.unwrap_or_default();
    CommandError::usage(format!("there is no namespace `{name}`; no certificate was issued"))
        .hint(format!("create it with `kayak kubectl create namespace {name}`"))
}

/// Returns the arguments that name an object for kubectl.
fn kubectl_name(object: &Object) -> String {
    let id = object.id();
    let namespace = id.namespace.map(|namespace| format!(" -n {namespace}")).unwrap_or_default();
    format!("{} {}{namespace}", id.kind.to_lowercase(), id.name)
}

fn output(
    cx: &Context,
    entry: &Entry,
    user: &User,
    expiry: OffsetDateTime,
    file: Option<&Utf8Path>,
) -> Result<ExitCode, CommandError> {
    let kubeconfig = entry.to_kubeconfig();
    if let Some(file) = file {
        InvokingUser::of_process()?.run(|| atomic_write::write(file, kubeconfig.expose().as_bytes()))??;
    }
    let until = expiry.format(&Rfc3339)?;
    if cx.output == Output::Json {
        output::json(&json!({
            "user": user.name, "groups": user.groups, "role": user.role.map(Role::name),
            "namespace": user.namespace, "until": until, "file": file,
            "kubeconfig": file.is_none().then(|| kubeconfig.expose()),
            // The name of `user` in the first release.
            "person": user.name,
        }))?;
        return Ok(ExitCode::SUCCESS);
    }
    match file {
        Some(file) => output::note(&format!("wrote {file}")),
        None => output::data(kubeconfig.expose()),
    }
    output::note(&format!("the certificate of `{}` is valid until {until}", user.name));
    let rights = match user.binding() {
        Some(binding) => format!("`kayak kubectl delete {}` revokes its role", kubectl_name(&binding)),
        None => "`--role`, or a RoleBinding, gives it rights".into(),
    };
    output::hint(&format!("a certificate cannot be revoked; {rights}"));
    Ok(ExitCode::SUCCESS)
}
