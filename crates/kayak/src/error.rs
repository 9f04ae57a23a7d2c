//! Turns errors into messages with hints, and into exit codes.

mod images;
mod machines;
mod operations;

use std::error::Error;
use std::process::ExitCode;

use kayak_agent::control_plane::etcd::{AdoptError, MembersError};
use kayak_backup::{BackupError, CredentialsError};
use kayak_bundle::{BuildError, CatalogError};
use kayak_core::backup::NotRestorable;
use kayak_core::base::chain::{chain, messages};
use kayak_core::cluster::ResolveError;
use kayak_core::config::ConfigError;
use kayak_core::health::fix::Fix;
use kayak_core::node::disk::NoSpace;
use kayak_core::plan::{Misnamed, NotLost, Violation};
use kayak_engine::driver::Cause;
use kayak_engine::operations::images::ImageError;
use kayak_engine::operations::join::{AuthorityError, JoinError};
use kayak_engine::reconcile::ReconcileError;
use kayak_engine::reconcile::drain::DrainError;
use kayak_engine::reconcile::execute::ExecuteError;
use kayak_engine::reconcile::roles::RoleError;
use kayak_engine::reconcile::settings::SettingError;
use kayak_engine::store::asset_dir::AssetDirError;
use kayak_engine::store::keystore::KeyError;

use crate::bundle::{ForeignBundle, TransferError, build_hints};
use crate::host::atomic_write::FileError;
use crate::host::invoking_user::InvokingUserError;
use crate::output;

/// The value is the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The cluster or the machine failed.
    Failed = 1,
    /// The command line or a file is invalid, and nothing was changed. clap uses this code too.
    Usage = 2,
}

#[derive(Debug)]
pub struct CommandError {
    kind: Kind,
    source: Box<dyn Error + Send + Sync>,
    hints: Vec<String>,
    /// Causes, each with the command that fixes it.
    remedies: Vec<(String, Fix)>,
}

impl CommandError {
    pub fn usage(message: impl Into<String>) -> Self {
        Self { kind: Kind::Usage, source: message.into().into(), hints: Vec::new(), remedies: Vec::new() }
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self { kind: Kind::Failed, ..Self::usage(message) }
    }

    pub fn of_usage(self) -> Self {
        Self { kind: Kind::Usage, ..self }
    }

    pub fn from_cause(source: Cause) -> Self {
        let (kind, hints) = advise(source.as_ref());
        Self { kind, source, hints, remedies: Vec::new() }
    }

    /// A hint says what the user can do.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    pub fn remedy(mut self, cause: &str, fix: Fix) -> Self {
        self.remedies.push((cause.into(), fix));
        self
    }

    /// Turns the remedies into hints that do not name the failed command, which had these words.
    pub fn after(mut self, words: &[String]) -> Self {
        let hint = |(cause, fix): (String, Fix)| {
            if fix.is_part_of(words) { cause } else { format!("{cause}: `{fix}` fixes it") }
        };
        self.hints.extend(self.remedies.drain(..).map(hint));
        self
    }

    /// The message without causes and hints.
    #[cfg(test)]
    pub fn message(&self) -> String {
        self.source.to_string()
    }

    /// Returns the error and its causes on one line.
    pub fn line(&self) -> String {
        chain(self.source.as_ref())
    }

    /// Prints the error, its causes and its hints, and returns the exit code.
    pub fn print(&self) -> ExitCode {
        let mut messages = messages(self.source.as_ref()).into_iter();
        let message = messages.next().unwrap_or_default();
        match self.source.downcast_ref::<ConfigError>() {
            Some(error) => output::findings(error),
            None => output::error(&message),
        }
        messages.for_each(|cause| output::cause(&cause));
        for hint in &self.hints {
            output::hint(hint);
        }
        ExitCode::from(self.kind as u8)
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for CommandError {
    fn from(error: E) -> Self {
        Self::from_cause(Box::new(error))
    }
}

/// Returns the kind and the hints of an error.
fn advise(error: &(dyn Error + Send + Sync + 'static)) -> (Kind, Vec<String>) {
    if error.is::<ConfigError>() {
        return (Kind::Usage, vec!["nothing was changed; fix the file and run the command again".into()]);
    }
    if error.is::<NoSpace>() || matches!(error.downcast_ref(), Some(MembersError::NoSpace(_))) {
        return (Kind::Usage, vec!["free space on that disk; nothing was changed".into()]);
    }
    if let Some(advice) = machines::advice(error) {
        return advice;
    }
    if matches!(error.downcast_ref(), Some(ResolveError::AllDemoted(_))) {
        return (
            Kind::Usage,
            vec!["first label one of them, and run `kayak up`; nothing was changed".into()],
        );
    }
    if error.is::<ResolveError>() {
        let hints = [
            "nothing was changed; fix the configuration, or bring the interface up, and run the command again",
            "`ip address` shows the interfaces and their addresses",
        ];
        return (Kind::Usage, hints.map(str::to_owned).into());
    }
    if let Some(error) = error.downcast_ref::<ReconcileError>() {
        return reconcile(error);
    }
    if let Some(error) = error.downcast_ref() {
        return operations::advice(error);
    }
    if let Some(CatalogError::NoKubernetes { known, .. }) = error.downcast_ref() {
        let hint = format!(
            "it has {}; change `kubernetes` in the configuration, or use another version of kayak; \
             nothing was changed",
            known.join(" and ")
        );
        return (Kind::Usage, vec![hint]);
    }
    if let Some((kind, hint)) = data(error) {
        return (kind, vec![hint.into()]);
    }
    if let Some(reason) = error.downcast_ref::<NotLost>() {
        return (Kind::Usage, vec![not_lost(reason).into(), "nothing was changed".into()]);
    }
    if let Some(refused) = error.downcast_ref::<JoinError>() {
        return (Kind::Usage, vec![join(refused).into(), "nothing was changed on this machine".into()]);
    }
    if let Some(KeyError::NotACa(_)) = error.downcast_ref() {
        let hint = "if `kayak certs rotate-ca` was interrupted, run it again; nothing was changed";
        return (Kind::Usage, vec![hint.into()]);
    }
    if let Some(ImageError::Unusable { source, .. }) = error.downcast_ref() {
        return (Kind::Usage, vec![images::remedy(source), "nothing was loaded".into()]);
    }
    if error.is::<ForeignBundle>() {
        return (Kind::Usage, ForeignBundle::hints());
    }
    if let Some(build) = error.downcast_ref::<BuildError>() {
        return (Kind::Failed, build_hints(build));
    }
    if let Some(transfer) = error.downcast_ref::<TransferError>() {
        return (Kind::Failed, transfer.hints());
    }
    if let Some(AssetDirError::Assets { .. }) = error.downcast_ref() {
        return (Kind::Usage, Vec::new());
    }
    if let Some(file) = error.downcast_ref::<FileError>() {
        let hint = match file {
            FileError::Locked(lock) => format!("nothing was changed; if no kubectl runs, remove `{lock}`"),
            FileError::Read { .. }
            | FileError::Write { .. }
            | FileError::Replace(_)
            | FileError::LinkLoop(_) => {
                "nothing was changed; `kayak kubeconfig --print` prints a kubeconfig instead".into()
            }
        };
        return (Kind::Failed, vec![hint]);
    }
    if let Some(InvokingUserError::NoHome) = error.downcast_ref() {
        let hint = "nothing was changed; name a file: `KUBECONFIG=FILE kayak kubeconfig`";
        return (Kind::Failed, vec![hint.into()]);
    }
    if error.is::<DrainError>() || matches!(error.downcast_ref(), Some(ExecuteError::Drain(_))) {
        let hints = [
            "the node stays cordoned, and no PodDisruptionBudget was violated; run the same command again to continue",
            "`kayak kubectl uncordon NODE` cancels the drain; if a budget can never be met, change it or delete its pods",
            "`kayak node reboot --now` reboots a node without a drain",
        ];
        return (Kind::Failed, hints.map(str::to_owned).into());
    }
    if let Some(ExecuteError::Managed(_)) = error.downcast_ref() {
        let hints = [
            "if that machine has replaced this one, run `kayak down --this-machine` here, and join with a token",
            "if that machine is lost, `kayak admin take-over` removes it; no object was changed",
        ];
        return (Kind::Usage, hints.map(str::to_owned).into());
    }
    if let Some(ExecuteError::Gate(_) | ExecuteError::CannotStart(_)) = error.downcast_ref() {
        return (
            Kind::Failed,
            vec![
                "what is done stays; when the cause is gone, the command continues from here".into(),
                "`kayak node ps NODE` and `kayak node logs NODE kubelet` show details".into(),
            ],
        );
    }
    (Kind::Failed, Vec::new())
}

/// Hints for errors of planning, which all occur before the first change, and for errors of execution.
fn reconcile(error: &ReconcileError) -> (Kind, Vec<String>) {
    let (kind, hint) = match error {
        ReconcileError::Observe(error) => return advise(error),
        ReconcileError::NoSpace(error) => return advise(error),
        ReconcileError::Assets(error) => return advise(error),
        ReconcileError::Role(RoleError::Assets(error)) => return advise(error),
        ReconcileError::Role(RoleError::Api(error)) => return advise(error),
        ReconcileError::Driver(error) | ReconcileError::Setting(SettingError::Node(error)) => {
            return advise(error);
        }
        ReconcileError::Bundle(error) => return advise(error.as_ref()),
        ReconcileError::Execute(error) => return advise(error),
        ReconcileError::LostKey { .. } => {
            (Kind::Failed, "restore it from a backup or `kayak admin export`: a new one would not fit")
        }
        ReconcileError::Misnamed(Misnamed::Nothing { .. }) => {
            (Kind::Usage, "`kayak plan` lists edits, and objects that are no longer in the configuration")
        }
        ReconcileError::Misnamed(Misnamed::Several { .. }) => (Kind::Usage, "use one of these names"),
        ReconcileError::Role(RoleError::ForeignLabel { .. }) => (
            Kind::Usage,
            "first bring the cluster up without `controllerLabel`, which applies the default label; then set it",
        ),
        ReconcileError::Role(RoleError::LabelInUse { label, node }) => {
            let hint = format!("remove the label first: `kayak kubectl label node {node} {}-`", label.name);
            return (Kind::Usage, vec![hint, "nothing was changed".into()]);
        }
        ReconcileError::Role(RoleError::LabelOfJoined { .. }) => (
            Kind::Usage,
            "remove them with `kayak node remove NAME`, change the label, and let them join again",
        ),
        ReconcileError::Role(RoleError::Promotes(it) | RoleError::OtherLabel(it) | RoleError::Last(it)) => {
            let hint = format!("first make it a controller again: `kayak up --revert node/{it}`");
            return (Kind::Usage, vec![hint, "nothing was changed".into()]);
        }
        ReconcileError::Setting(SettingError::Refused(_) | SettingError::OtherCa(_)) => {
            (Kind::Usage, "restore the setting, or create a cluster with another `name`")
        }
        ReconcileError::Setting(SettingError::Promoted(_)) => {
            (Kind::Usage, "remove the label of controllers from it first, with `kayak kubectl label node`")
        }
        ReconcileError::Setting(SettingError::Unlisted(_)) => (Kind::Failed, "check the disk of the volumes"),
        ReconcileError::Setting(SettingError::Volumes { .. }) => {
            (Kind::Usage, "run `kayak stop`, move the directory with `mv -T`, and run this again")
        }
        ReconcileError::Setting(SettingError::Needed { .. }) => {
            (Kind::Failed, "start the controllers of other machines first: `kayak resume` there")
        }
        ReconcileError::Setting(SettingError::Quota { .. }) => {
            (Kind::Usage, "set a higher `quota-backend-bytes` in `components.etcd.extraArgs`")
        }
        ReconcileError::Unsafe(note) => (Kind::Failed, unsafe_plan(note)),
        ReconcileError::Changed(_) => (Kind::Usage, "plan again"),
    };
    (kind, vec![format!("{hint}; nothing was changed")])
}

/// Hints for backups and etcd.
fn data(error: &(dyn Error + Send + Sync + 'static)) -> Option<(Kind, &'static str)> {
    if let Some(error) = error.downcast_ref::<NotRestorable>() {
        return Some((
            Kind::Usage,
            match error {
                NotRestorable::Version { .. } => {
                    "set `kubernetes` to the backup's minor version, and use `--config`; nothing was changed"
                }
                NotRestorable::Setting(_) => {
                    "use the backup's value, which `kayak backup show` prints; nothing was changed"
                }
                NotRestorable::OtherCluster | NotRestorable::Key(_) => {
                    "remove this machine's cluster with `kayak down`, or take objects with `kayak backup get`; nothing was changed"
                }
            },
        ));
    }
    if let Some(error) = error.downcast_ref::<AdoptError>() {
        return Some(match error {
            AdoptError::Client(_) => {
                (Kind::Failed, "check the address and the certificates, and run the command again")
            }
            AdoptError::Encrypted(_) => (
                Kind::Usage,
                "decrypt it there first: https://kubernetes.io/docs/tasks/administer-cluster/decrypt-data; nothing was changed",
            ),
            AdoptError::InUse => {
                (Kind::Failed, "stop them, such as the former API server, and run the command again")
            }
            AdoptError::TooLarge(_) => {
                (Kind::Usage, "raise `components.etcd.extraArgs.quota-backend-bytes`; nothing was changed")
            }
        });
    }
    if let Some(MembersError::NoneHealthy(_) | MembersError::Unhealthy(_)) = error.downcast_ref() {
        return Some((Kind::Failed, "`kayak recover` finds the cause and repairs it"));
    }
    Some(match error.downcast_ref()? {
        BackupError::File(_) | BackupError::Encrypt(_) => return None,
        BackupError::S3(_) => {
            (Kind::Failed, "check the bucket's name, `AWS_REGION`, the keys and their rights")
        }
        BackupError::Unreachable(_) => (Kind::Failed, "check `AWS_ENDPOINT_URL` and the network"),
        BackupError::Unverified { .. } => (
            Kind::Failed,
            "check the disk, or the key's right to read and the provider's download cap; `kayak backup show` checks the backup",
        ),
        BackupError::Credentials(CredentialsError::NoProfile { .. }) => {
            (Kind::Usage, "name one with `--s3-profile` or `backup.s3Profile`")
        }
        BackupError::Identity(_) => (
            Kind::Usage,
            "name the file that `kayak backup keygen` or `age-keygen` wrote; nothing was changed",
        ),
        BackupError::ReadBack(_) => (Kind::Failed, "it was removed; check the disk or the store"),
        BackupError::Credentials(_) => (
            Kind::Usage,
            "write `NAME=VALUE` lines into the file of `--s3-credentials-file` or `backup.s3CredentialsFile`",
        ),
        BackupError::Recipient(_) => {
            (Kind::Usage, "`kayak backup keygen FILE` creates one; nothing was changed")
        }
        BackupError::Damaged(_) => {
            (Kind::Usage, "use an older backup: `kayak backup list` lists them; nothing was changed")
        }
        BackupError::SeveralClusters(_) | BackupError::Future(_) => {
            (Kind::Usage, "name one of the files that `kayak backup list` prints; nothing was changed")
        }
        BackupError::Location(_)
        | BackupError::Exists(_)
        | BackupError::Empty(_)
        | BackupError::WrongKey
        | BackupError::TooLarge(_)
        | BackupError::Format(_) => (Kind::Usage, "nothing was changed"),
    })
}

fn unsafe_plan(note: &Violation) -> &'static str {
    match note {
        Violation::LosesQuorum { .. } => "start the other controllers first: `kayak resume`",
        Violation::AbandonsMajority { .. } => "etcd still has a majority: `kayak up` repairs the rest",
        Violation::LeavesData { .. } => {
            "add that node to the configuration again, so that its data can be deleted"
        }
        Violation::SkipsVersion { .. } => "use the versions in between, one after another",
        Violation::NewKubelet { .. } => {
            "start or add nodes with the cluster's version of kayak, then upgrade"
        }
        Violation::BeginsAnother { .. } => {
            "keep a present controller in the configuration until the new ones have joined"
        }
        Violation::ChangesMembers { .. }
        | Violation::LacksImages { .. }
        | Violation::TemporaryRemovedTooEarly { .. }
        | Violation::OrdersRunning { .. }
        | Violation::ActsOnUnknown { .. }
        | Violation::TemporaryStays { .. }
        | Violation::RemovesDesired { .. }
        | Violation::AppliesWithoutApi
        | Violation::NodeStaysStopped { .. }
        | Violation::NodeStaysCordoned { .. }
        | Violation::TooEarly { .. }
        | Violation::DeletesDesired { .. } => "this is a bug in kayak",
    }
}

fn not_lost(reason: &NotLost) -> &'static str {
    match reason {
        NotLost::NoController(_) => "`kayak node list` shows their names",
        NotLost::MajorityLeft { .. } => {
            "`kayak resume` starts the controllers, and `kayak up` replaces lost ones"
        }
        NotLost::OtherMachine(_) => {
            "only the cluster's first machine can recover it: restore a snapshot with `--etcd-data`"
        }
        NotLost::OthersHaveData(_) => {
            "they would continue with their data: remove them with `kayak node remove`, and let them join again afterwards"
        }
        NotLost::NobodyLeft => {
            "restore a backup with `kayak restore`, or a data directory with `--etcd-data`"
        }
        NotLost::SeveralLeft(_) => {
            "name all but one: keep the one with the longest log (`kayak etcd status`); the others then copy its data"
        }
    }
}

fn join(error: &JoinError) -> &'static str {
    match error {
        JoinError::Authority(AuthorityError::Unreachable { .. })
        | JoinError::Ask { .. }
        | JoinError::Api(_) => {
            "check that this machine reaches the address, and run `kayak status` on the cluster's first machine"
        }
        JoinError::Authority(AuthorityError::WrongHash { .. }) => {
            "copy the whole command that `kayak token create` prints on the cluster's first machine"
        }
        JoinError::Authority(AuthorityError::Untrusted { .. }) => "check this machine's clock with `date`",
        JoinError::Authority(AuthorityError::Setup(_)) | JoinError::Request(..) => "this is a bug in kayak",
        JoinError::Token | JoinError::Foreign => {
            "create a new token on the cluster's first machine: `kayak token create`"
        }
        JoinError::WorkersOnly => {
            "omit `--controller`, or create another token on the cluster's first machine: `kayak token create --controller`"
        }
        JoinError::Clock { .. } | JoinError::NoTime(_) => "synchronize both clocks with NTP, and try again",
        JoinError::Skew(_) | JoinError::Invitation(_) => "use the same version of kayak as the cluster",
        JoinError::Architecture { .. } => "all machines of a cluster need the same architecture",
        JoinError::NotInvited => {
            "on the cluster's first machine, set `join: true` in the configuration, and run `kayak up`"
        }
        JoinError::Taken { .. } => {
            "choose another name with `--name NAME`; if the old node is gone for good, try again in a minute"
        }
        JoinError::Denied { .. } => "if the name is the problem, choose another one with `--name NAME`",
        JoinError::Undecided { .. } => "run `kayak status` on the cluster's first machine",
    }
}
