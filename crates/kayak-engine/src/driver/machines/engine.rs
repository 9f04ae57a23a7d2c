//! Machines of Docker and Podman. One container stands for the machine, and one volume for its disk; see
//! docs/decisions/machines.md. The engine's own command reaches it, with the user's contexts and certificates.

use std::net::SocketAddr;
use std::process::Stdio;

use kayak_bundle::{Bundle, Digest};
use kayak_core::cluster::Placement;
use kayak_core::config::{Config, Connect, published_port};
use tokio::process::Command;

use crate::driver::Cause;
use crate::driver::local::command::{self, CommandError};

const INIT: &str = include_str!("container.sh");
/// The label with the digest of the options that a container was created with.
const OPTIONS_LABEL: &str = "internal.kayak.options";

/// Not `--privileged`: it fails where the engine itself lacks a capability, as in LXC.
const CAPABILITIES: &str = "DAC_READ_SEARCH LINUX_IMMUTABLE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER \
                            SYS_CHROOT SYS_PTRACE SYS_ADMIN SYS_NICE SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE SYSLOG";
/// It protects the control plane from the OOM killer, but such engines lack it.
const OPTIONAL_CAPABILITY: &str = "--cap-add=SYS_RESOURCE";

const OPTIONS: [&str; 9] = [
    // Podman's default of 2048 would count the threads of all nodes and pods.
    "--pids-limit=-1",
    "--cgroupns=private",
    "--security-opt=seccomp=unconfined",
    "--security-opt=apparmor=unconfined",
    "--security-opt=label=disable",
    "--security-opt=systempaths=unconfined",
    "--device-cgroup-rule=a *:* rwm",
    "--tmpfs=/run:exec,mode=755",
    "--tmpfs=/tmp:exec,mode=1777",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Absent,
    Stopped { options: String },
    Running { options: String },
}

/// Podman has no daemon: this service starts its containers at boot.
const PODMAN_RESTART: &str = "podman-restart.service";

/// A cluster's container.
pub(super) struct Container<'a> {
    pub(super) engine: &'a Connect,
    pub(super) cluster: &'a str,
}

impl Container<'_> {
    /// Also the name of its volume.
    pub(super) fn name(&self) -> String {
        format!("kayak-{}", self.cluster)
    }

    /// One name for each cluster: an engine removes an image with its last name.
    fn image(&self) -> String {
        format!("kayak.local/machine:{}", self.cluster)
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.engine.program);
        command.args(&self.engine.arguments).args(arguments);
        command
    }

    async fn run(&self, arguments: &[&str]) -> Result<String, CommandError> {
        let output = command::run(&mut self.command(arguments), "").await?;
        Ok(String::from_utf8_lossy(&output).trim().to_owned())
    }

    pub(super) async fn state(&self) -> Result<State, CommandError> {
        let name = self.name();
        if !self.run(&["ps", "--all", "--format={{.Names}}"]).await?.lines().any(|line| line == name) {
            return Ok(State::Absent);
        }
        let format =
            format!("--format={{{{.State.Running}}}} {{{{index .Config.Labels \"{OPTIONS_LABEL}\"}}}}");
        let found = self.run(&["container", "inspect", &format, &name]).await?;
        let (runs, options) = found.split_once(' ').unwrap_or((&found, ""));
        let options = options.to_owned();
        Ok(if runs == "true" { State::Running { options } } else { State::Stopped { options } })
    }

    fn is_podman(&self) -> bool {
        self.engine.program == "podman"
    }

    /// Makes the engine start its containers at boot. Docker does that by itself.
    pub(super) async fn enable(&self, machine: &str) -> Result<(), Cause> {
        if !self.is_podman() {
            return Ok(());
        }
        if self.engine.arguments.is_empty() {
            command::run(Command::new("systemctl").args(["enable", PODMAN_RESTART]), "").await?;
        } else {
            tracing::warn!(
                "`{machine}` starts at boot only after you ran `systemctl enable {PODMAN_RESTART}` there"
            );
        }
        Ok(())
    }

    /// Refuses an engine that cannot run this kayak and its images.
    pub(super) async fn require_own_architecture(&self) -> Result<(), Cause> {
        // Podman names it as Go does, Docker as `uname` does.
        let format = if self.is_podman() { "--format={{.Host.Arch}}" } else { "--format={{.Architecture}}" };
        let (found, own) = (self.run(&["info", format]).await?, kayak_bundle::architecture());
        if [own, std::env::consts::ARCH].contains(&found.as_str()) {
            return Ok(());
        }
        Err(format!("the machine has the architecture {found}, and this kayak is for {own}").into())
    }

    /// Creates the container, or replaces it. The volume stays.
    pub(super) async fn create(
        &self,
        options: &[String],
        bundle: &Bundle,
        node_image: &str,
    ) -> Result<(), Cause> {
        self.remove_container().await?;
        let layer = bundle.layer_path(bundle.image(node_image).ok_or("the bundle has no node image")?);
        let mut import = self.command(&["import", "-", &self.image()]);
        let imported = import.stdin(Stdio::from(fs_err::File::open(layer)?.into_file())).output().await?;
        if !imported.status.success() {
            return Err(format!("failed to import the image: {}", command::tail(&imported.stderr)).into());
        }
        if let Err(error) = self.run_with(options, &[OPTIONAL_CAPABILITY]).await {
            tracing::info!("trying without {OPTIONAL_CAPABILITY}: {error}");
            self.run(&["rm", "--force", &self.name()]).await?;
            self.run_with(options, &[]).await?;
        }
        Ok(self.started().await?)
    }

    async fn run_with(&self, options: &[String], more: &[&str]) -> Result<(), Cause> {
        let name = self.name();
        let mut run = self.command(&["run", "--detach", "--name", &name]);
        // Before Podman 5.8, its service ignores containers with `unless-stopped`.
        run.arg(if self.is_podman() { "--restart=always" } else { "--restart=unless-stopped" });
        run.args(OPTIONS)
            .arg(format!("--stop-timeout={}", kayak_core::render::boot::STOP_SECONDS))
            .args(more)
            .args(options);
        run.args(CAPABILITIES.split(' ').map(|capability| format!("--cap-add={capability}")));
        run.args([
            format!("--label={OPTIONS_LABEL}={}", digest(options)),
            format!("--volume={name}:/var/lib/kayak"),
        ]);
        run.args([&self.image(), "bash", "-c", INIT, "init", self.cluster]);
        // The whole command line would hide the reason.
        let output = run.stdin(Stdio::null()).output().await?;
        if output.status.success() { Ok(()) } else { Err(command::tail(&output.stderr).into()) }
    }

    pub(super) async fn start(&self) -> Result<(), CommandError> {
        self.run(&["start", &self.name()]).await?;
        self.started().await
    }

    async fn started(&self) -> Result<(), CommandError> {
        let wait = "until [ -e /run/started ]; do sleep 0.1; done";
        self.run(&["exec", &self.name(), "timeout", "120", "sh", "-c", wait]).await.map(drop)
    }

    async fn remove_container(&self) -> Result<(), CommandError> {
        if self.state().await? != State::Absent {
            self.run(&["rm", "--force", &self.name()]).await?;
        }
        if !self.run(&["images", "--quiet", &self.image()]).await?.is_empty() {
            self.run(&["rmi", &self.image()]).await?;
        }
        Ok(())
    }

    pub(super) async fn has_volume(&self) -> Result<bool, CommandError> {
        Ok(self.run(&["volume", "ls", "--quiet"]).await?.lines().any(|line| line == self.name()))
    }

    /// Removes container, image and volume.
    pub(super) async fn remove(&self) -> Result<(), CommandError> {
        self.remove_container().await?;
        if self.has_volume().await? {
            self.run(&["volume", "rm", &self.name()]).await?;
        }
        Ok(())
    }
}

pub(super) fn digest(options: &[String]) -> String {
    Digest::of(options.join("\n").as_bytes()).hex().to_owned()
}

/// Returns the options of `docker run` that depend on the configuration. `config` has the settings of this machine's nodes only.
pub(super) fn options(config: &Config, machine: &Placement) -> Vec<String> {
    let own = config.machines.iter().filter(|settings| settings.name == machine.name);
    let ports = own.flat_map(|settings| &settings.ports).filter_map(|port| published_port(port));
    let tunnel = machine.address.filter(|address| !address.is_loopback());
    let tunnel = tunnel.map(|address| (SocketAddr::new(address, config.network.machines_port()), "udp"));
    let ports = ports.chain(tunnel).map(|(at, protocol)| format!("--publish={at}:{}/{protocol}", at.port()));
    let mut paths: Vec<_> = config.machine_paths().map(|(path, _)| path).collect();
    paths.sort();
    paths.dedup();
    // Unlike `--volume`, `--mount` does not create a missing path.
    let mounts = paths.into_iter().map(|path| format!("--mount=type=bind,source={path},target={path}"));
    [format!("--hostname={}", machine.name)].into_iter().chain(ports).chain(mounts).collect()
}

#[cfg(test)]
mod tests {
    use kayak_core::cluster::place;

    use super::*;

    #[test]
    fn ports_are_published_at_named_addresses_only() {
        let config = "network: { publish: [eth0] }\nstorage: { path: /srv }\n\
                      machines: [{ name: nas, connect: 'docker://192.0.2.1', controllers: 1, ports: ['192.0.2.9:80'] }]";
        let config = Config::parse(config).unwrap();
        let expected = [
            "--hostname=nas",
            "--publish=192.0.2.9:80:80/tcp",
            "--publish=192.0.2.1:8473:8473/udp",
            "--mount=type=bind,source=/srv,target=/srv",
        ];
        assert_eq!(options(&config, &place(&config.machines, &[])[0]), expected);
    }
}
