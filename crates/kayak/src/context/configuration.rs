//! The configuration of a cluster, and the assets rendered from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::sync::LazyLock;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_backup::{BackupError, Recipients, Store, select_profile};
use kayak_core::cluster::{Cluster, Images};
use kayak_core::config::{Config, Counts, DriverName, RegistrySettings};
use kayak_core::pki::{Authority, KeyStore, Pair, RegistryKeys, Secret};
use kayak_core::plan::{Named, node_id};
use kayak_core::render::access::configuration;
use kayak_core::render::assets::{Assets, Edited};
use kayak_engine::cluster::stored::{self, Stored};
use kayak_engine::store::{asset_dir, keystore};

use crate::args::ConfigArgs;
use crate::context::{Context, images};
use crate::error::CommandError;

#[derive(Debug, Clone)]
pub struct Configuration {
    pub config: Config,
    /// The text of `cluster.yaml`.
    pub source: String,
    /// Whether the user has just given it: then it wins over edits of the configuration in the cluster.
    pub given: bool,
    /// Whether the user has named its file, even if it is not `given`.
    pub is_from_file: bool,
}

pub struct Rendering {
    pub assets: Assets,
    /// The keys and certificates that were issued for the assets, with the reason. They are not written yet.
    pub issued: BTreeMap<String, String>,
}

impl Rendering {
    /// Assets that were rendered earlier. Certificates that expire soon are issued again.
    pub fn kept(assets: Assets) -> Result<Self, CommandError> {
        Self::renewed(assets, &BTreeSet::new())
    }

    /// Also issues the named certificates again.
    pub fn renewed(mut assets: Assets, named: &BTreeSet<String>) -> Result<Self, CommandError> {
        let issued = keystore::renew(&mut assets, named, time::OffsetDateTime::now_utc())?;
        Ok(Self { assets, issued })
    }
}

impl ConfigArgs {
    /// Reads the file. Without one, finds the configuration that the cluster was last brought up with, or takes the
    /// defaults.
    pub async fn load(&self, cx: &Context) -> Result<Configuration, CommandError> {
        let counts = self.counts();
        if let Some(path) = &self.config {
            let text =
                if path == "-" { standard_input() } else { read(path) }.map_err(CommandError::of_usage)?;
            let configuration = Configuration::parse_given(cx, counts.write_into(&text), path.as_str())?;
            cx.choose(&configuration.config.name, Some(&configuration.config))?;
            return Ok(Configuration { given: true, is_from_file: true, ..configuration });
        }
        let given = counts != Counts::default();
        let (text, place) = match stored(cx).await? {
            Some(Stored { place, unapplied: Some(_), .. }) if !given => return Err(interrupted(&place)),
            Some(Stored { text, place, .. }) => (text, place),
            None => (String::new(), "the defaults".to_owned()),
        };
        if let Some(kept) = cx.machines().and_then(|machines| machines.config().cloned()) {
            require_same_access(&Configuration::parse(cx, text.clone(), &place)?.config, &kept)?;
        }
        Ok(Configuration { given, ..Configuration::parse(cx, counts.write_into(&text), &place)? })
    }
}

impl Configuration {
    /// Parses a configuration; `place` is where it was found. `--cluster` overrides its name.
    pub fn parse(cx: &Context, text: String, place: &str) -> Result<Self, CommandError> {
        Self::parse_for(cx, text, place, None)
    }

    /// As [`Self::parse`], for a file of the user. A stored configuration can name the Kubernetes of another kayak.
    pub fn parse_given(cx: &Context, text: String, place: &str) -> Result<Self, CommandError> {
        Self::parse_for(cx, text, place, Some(&kayak_bundle::minors()))
    }

    fn parse_for(
        cx: &Context,
        text: String,
        place: &str,
        minors: Option<&[&str]>,
    ) -> Result<Self, CommandError> {
        let mut config = Config::parse_for(&text, minors).map_err(|error| error.in_file(place))?;
        if let Some(name) = &cx.cluster {
            config.name.clone_from(name);
        }
        Ok(Self { config: config.validated()?, source: text, given: false, is_from_file: false })
    }

    /// Whether the nodes are counted below `machines`, not at the top level.
    pub fn lists_machines(&self) -> bool {
        !self.config.machines.is_empty() && self.config.driver == DriverName::Local
    }

    pub async fn resolve(&self, cx: &Context) -> Result<Cluster, CommandError> {
        cx.choose(&self.config.name, Some(&self.config))?;
        let facts = cx.driver().facts().await?;
        let images = images(self.config.kubernetes.as_deref())?;
        let cluster = Cluster::resolve(self.config.clone(), &self.source, images, &facts)?;
        let Some(kept) = asset_dir::read_cluster(&cx.dirs.assets(&self.config.name))? else {
            return Ok(cluster);
        };
        let cluster = match kept.nodes.first().filter(|_| kept.machines.is_empty()) {
            Some(first) => cluster.with_first_node(&first.name),
            None => cluster,
        };
        Ok(cluster.with_demoted(&kept.demoted())?)
    }

    /// Renders the assets with the keys of a directory, and issues missing ones. Writes nothing.
    pub async fn render(&self, cx: &Context, keys_in: &Utf8Path) -> Result<Rendering, CommandError> {
        let cluster = self.resolve(cx).await?;
        let images = asset_dir::read_cluster(keys_in)?.map(|cluster| cluster.images);
        self.render_cluster(cx, cluster, asset_dir::read_keys(keys_in)?, images.as_ref())
    }

    /// Renders the assets with the keys of a backup.
    pub async fn render_with(&self, cx: &Context, keys: KeyStore) -> Result<Rendering, CommandError> {
        self.render_cluster(cx, self.resolve(cx).await?, keys, None)
    }

    /// `images` are those that the cluster refers to so far.
    fn render_cluster(
        &self,
        cx: &Context,
        mut cluster: Cluster,
        mut keys: KeyStore,
        images: Option<&Images>,
    ) -> Result<Rendering, CommandError> {
        cluster.images = cx.images_by_digest(cluster.images, images);
        keys.registries = self.registries(&keys.registries)?;
        keys.s3_credentials = self.backup_credentials(&keys)?;
        let cas = self.given_cas(&keys)?;
        let issued = keystore::ensure(&mut keys, &cluster, &cas, time::OffsetDateTime::now_utc())?;
        Ok(Rendering { assets: Assets::render(&cluster, &keys)?, issued })
    }

    /// Reads a file that the configuration names. It must only exist when the configuration is given; later, the `kept` copy
    /// replaces a missing one. With `machines` it always does: they supply the configuration, and must not read this machine's files.
    fn file(&self, path: &Utf8Path, kept: Option<&str>) -> Result<String, CommandError> {
        if !self.given && !self.is_from_file && !self.config.machines.is_empty() {
            let missing = || CommandError::usage(format!("the cluster has no copy of `{path}`")).hint(REVIEW);
            return kept.map(str::to_owned).ok_or_else(missing);
        }
        kept.filter(|_| !self.given && !path.exists()).map_or_else(|| read(path), |kept| Ok(kept.into()))
    }

    fn given_cas(&self, kept: &KeyStore) -> Result<BTreeMap<Authority, Pair>, CommandError> {
        let pki = &self.config.pki;
        let mut pairs = BTreeMap::new();
        for (authority, files) in [
            (Authority::Kubernetes, &pki.kubernetes_ca),
            (Authority::Etcd, &pki.etcd_ca),
            (Authority::FrontProxy, &pki.front_proxy_ca),
        ] {
            let (Some(files), kept) = (files, kept.pairs.get(authority.id())) else { continue };
            let certificate = self.file(&files.certificate, kept.map(|pair| pair.certificate.as_str()))?;
            let key = Secret::new(self.file(&files.key, kept.map(|pair| pair.key.expose()))?);
            pairs.insert(authority, Pair { certificate, key });
        }
        Ok(pairs)
    }

    /// Also checks the form of credentials and public keys, which would fail on the nodes only.
    pub fn backup_credentials(&self, kept: &KeyStore) -> Result<Option<Secret>, CommandError> {
        let (backup, kept) = (&self.config.backup, kept.s3_credentials.as_ref().map(Secret::expose));
        let credentials = backup
            .s3_credentials_file
            .as_ref()
            .map(|path| self.file(path, kept))
            .transpose()?
            .map(|text| select_profile(&Secret::new(text), backup.s3_profile.as_deref()))
            .transpose()
            .map_err(BackupError::from)?;
        let is_here = self.given && self.config.machines.is_empty();
        if let Some(missing) = backup.directory.as_ref().filter(|path| is_here && !path.is_dir()) {
            return Err(CommandError::usage(format!("`backup.directory: {missing}` does not exist"))
                .hint("create or mount it; nothing was changed"));
        }
        if let Some(destination) = backup.destination() {
            Recipients::public_keys(&backup.recipients)?;
            Store::new(&destination, credentials.as_ref())?;
        }
        Ok(credentials)
    }

    /// Reads the CAs and passwords of registries.
    pub fn registries(
        &self,
        kept: &BTreeMap<String, RegistryKeys>,
    ) -> Result<BTreeMap<String, RegistryKeys>, CommandError> {
        let registry = |desired: &RegistrySettings| {
            let kept = kept.get(&desired.name).cloned().unwrap_or_default();
            let text = |path: &Option<Utf8PathBuf>, kept| {
                path.as_ref().map(|path| self.file(path, kept)).transpose()
            };
            let password = text(&desired.password_file, kept.password.as_ref().map(Secret::expose))?;
            // Editors append a newline.
            let password = password.map(|text| Secret::new(text.trim_end_matches(['\r', '\n']).to_owned()));
            Ok((desired.name.clone(), RegistryKeys { ca: text(&desired.ca, kept.ca.as_deref())?, password }))
        };
        self.config.registries.iter().map(registry).collect()
    }

    /// Renders the assets of the cluster that the configuration names, with its keys. Manual edits of its assets and of its
    /// controllers' labels are kept, unless `named` reverts them; files are then removed from `named`, so that only objects remain.
    pub async fn render_kept(&self, cx: &Context, named: &mut Named) -> Result<Rendering, CommandError> {
        let kept = cx.dirs.assets(&self.config.name);
        let mut cluster = self.resolve(cx).await?;
        let before = asset_dir::read_cluster(&kept)?;
        if let Some(before) = &before {
            let mut demoted = stored::demoted(&*cx.driver(), before, &kept).await?;
            demoted.retain(|node| !named.revert.iter().any(|name| node_id(node).is_called(name)));
            cluster = cluster.with_demoted(&demoted)?;
        }
        let images = before.as_ref().map(|before| &before.images);
        let mut keys = asset_dir::read_keys(&kept)?;
        if let Some(step) = named.rotation {
            keystore::rotate(&mut keys, step, time::OffsetDateTime::now_utc())?;
        }
        let mut rendering = self.render_cluster(cx, cluster, keys, images)?;
        let edited: Edited = asset_dir::edited(&kept)?;
        let (reverted, edited): (Edited, Edited) =
            edited.into_iter().partition(|(path, _)| named.revert.contains(path));
        named.revert.retain(|name| !reverted.contains_key(name));
        if self.given && before.is_some() {
            named.revert.insert(configuration().to_string());
        }
        rendering.assets.keep(&edited);
        Ok(rendering)
    }
}

/// Finds the configuration that the cluster was last brought up with.
pub async fn stored(cx: &Context) -> Result<Option<Stored>, CommandError> {
    let name = cx.cluster_name_or(&Config::default().name)?;
    cx.choose(&name, None)?;
    Ok(stored::configuration_of(&cx.driver(), &name, &cx.dirs.assets(&name)).await?)
}

const REVIEW: &str =
    "check what `kayak config show` prints, and pass it with `--config`; nothing was changed";

/// Refuses edits in the cluster that would use the logins or the files of the next administrator.
fn require_same_access(stored: &Config, kept: &Config) -> Result<(), CommandError> {
    let access = |config: &Config| {
        let logins: BTreeSet<_> = config.machines.iter().map(|machine| machine.connect.clone()).collect();
        let s3 = (config.backup.s3_credentials_file.clone(), config.backup.s3_profile.clone());
        (logins, config.registries.clone(), config.pki.clone(), s3)
    };
    if access(stored) == access(kept) {
        return Ok(());
    }
    Err(CommandError::usage("the configuration in the cluster was edited, and names other machines or files")
        .hint(REVIEW))
}

/// Only the user knows which of two configurations is the right one.
fn interrupted(place: &str) -> CommandError {
    CommandError::usage(format!(
        "{place} has one configuration, and the assets kept on this machine were rendered from another: \
         the run that applied it was interrupted"
    ))
    .hint("to continue with the configuration of the assets: `kayak resume`, or that run again")
    .hint(format!(
        "to return to the one that {place} has: `kayak config show >FILE`, then `kayak up --config FILE`; \
         nothing was changed"
    ))
}

/// An empty text is refused: a command before the pipe may have failed, and the defaults would replace all settings.
fn standard_input() -> Result<String, CommandError> {
    // Commands may load their configuration twice.
    static TEXT: LazyLock<io::Result<String>> = LazyLock::new(|| io::read_to_string(io::stdin()));
    match &*TEXT {
        Ok(text) if text.trim().is_empty() => {
            Err(CommandError::usage("standard input is empty").hint("`{}` stands for all defaults"))
        }
        Ok(text) => Ok(text.clone()),
        Err(error) => Err(CommandError::usage(format!("failed to read standard input: {error}"))),
    }
}

/// Reads a file that the user named.
pub fn read(path: &Utf8Path) -> Result<String, CommandError> {
    let bytes = read_bytes(path)?;
    // Windows PowerShell writes UTF-16.
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (units, odd) = rest.as_chunks();
        String::from_utf16(&units.iter().copied().map(unit).collect::<Vec<_>>())
            .ok()
            .filter(|_| odd.is_empty())
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    };
    text.ok_or_else(|| CommandError::usage(format!("`{path}` is no text in UTF-8")).hint("save it as UTF-8"))
}

/// Reads a small file that the user named: a configuration, credentials, a key or a certificate.
pub fn read_bytes(path: &Utf8Path) -> Result<Vec<u8>, CommandError> {
    const LONGEST: usize = 4 << 20;
    let mut bytes = Vec::new();
    fs_err::File::open(path)?.take(LONGEST as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > LONGEST {
        return Err(CommandError::usage(format!("`{path}` is longer than {} MiB", LONGEST >> 20))
            .hint("check that it is the right file; nothing was changed"));
    }
    Ok(bytes)
}
