//! What a machine that joined can do with the keys of its node, while that is a controller.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;

use camino::Utf8PathBuf;
use kayak_core::base::format;
use kayak_core::base::paths::SECRETS_DIR;
use kayak_core::cluster::Cluster;
use kayak_core::pki::{Authority, KeyStore, Pair, Secret, root_file_names};
use kayak_core::render::assets::{Assets, Content};
use kayak_core::render::invitation::ClusterCopy;
use kayak_core::render::shared_secrets::{NAMES, PKI};
use kayak_engine::driver::NodeId;
use kayak_engine::store::{asset_dir, keystore};
use time::OffsetDateTime;

use crate::context::{Context, images};
use crate::error::CommandError;

/// The node of a machine that joined, with the cluster's keys.
pub struct JoinedController {
    pub id: NodeId,
    /// As this machine keeps it.
    cluster: Cluster,
    copy: ClusterCopy,
    /// The CAs and shared keys, with this machine's passwords of registries.
    keys: KeyStore,
}

impl JoinedController {
    /// Returns `None` unless this machine has joined a cluster, and its node has the keys.
    pub fn find(cx: &Context, name: &str) -> Result<Option<Self>, CommandError> {
        let kept = asset_dir::read_cluster(&cx.dirs.assets(name))?;
        let kept = kept.filter(|cluster| cluster.joined.as_ref().is_some_and(|joined| joined.may_control));
        let Some(cluster) = kept else { return Ok(None) };
        let id = NodeId::new(name, cluster.nodes.first().map_or("", |node| &node.name));
        // Without a copy of the cluster, the file has only names.
        let Some(copy) = read_secret(cx, &id, &format!("{PKI}/{NAMES}"))?.filter(|it| it.starts_with('{'))
        else {
            // After a demotion.
            if cx.dirs.admin_assets(name).exists() {
                fs_err::remove_dir_all(cx.dirs.admin_assets(name))?;
            }
            return Ok(None);
        };
        let (copy, mut texts) = (format::read::<ClusterCopy>(copy.as_bytes())?, BTreeMap::new());
        for file in root_file_names() {
            // The agent is writing or removing them.
            let Some(text) = read_secret(cx, &id, &format!("{PKI}/{file}"))? else { return Ok(None) };
            texts.insert(file, text);
        }
        let keys = KeyStore {
            registries: asset_dir::read_keys(&cx.dirs.assets(name))?.registries,
            s3_credentials: copy.s3_credentials.clone().map(Secret::new),
            ..asset_dir::keys_of(texts)
        };
        Ok(Some(Self { id, cluster, copy, keys }))
    }

    /// Renders the assets as if this machine had created the cluster, and returns their directory.
    pub fn render_admin_assets(&self, cx: &Context) -> Result<Utf8PathBuf, CommandError> {
        let directory = cx.dirs.admin_assets(&self.id.cluster);
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        // Several commands may run at once.
        let lock = std::fs::File::open(&directory)?;
        lock.lock()?;
        let mut cluster = self.copy.on(&self.cluster, images(self.copy.kubernetes()?.as_deref())?)?;
        cluster.images = cx.images_by_digest(cluster.images, Some(&self.cluster.images));
        let mut keys = self.keys.clone();
        keys.pairs = asset_dir::read_keys(&directory)?.pairs.into_iter().chain(keys.pairs).collect();
        keystore::ensure(&mut keys, &cluster, &BTreeMap::new(), OffsetDateTime::now_utc())?;
        asset_dir::write(&directory, &Assets::render(&cluster, &keys)?)?;
        Ok(directory)
    }

    /// Returns the assets with which this machine takes the cluster over, and their directory.
    pub fn assets_for_takeover(&self, cx: &Context) -> Result<(Utf8PathBuf, Assets), CommandError> {
        let directory = self.render_admin_assets(cx)?;
        let assets = asset_dir::read(&directory)?;
        self.copy
            .check_version(&assets.cluster.images)
            .map_err(|error| CommandError::from(error).of_usage())?;
        Ok((directory, assets))
    }

    /// Renders this machine's own assets for `cluster`, which has other addresses than the `kept` ones.
    pub fn render_moved(
        &self,
        cx: &Context,
        kept: &Assets,
        cluster: &Cluster,
    ) -> Result<Assets, CommandError> {
        let pair = |id: String| {
            let text = |kind| match kept.files.get(&format!("tls/{id}.{kind}")) {
                Some(Content::File(text)) => String::from_utf8_lossy(text).into_owned(),
                Some(Content::Link(_)) | None => String::new(),
            };
            (id.clone(), Pair { certificate: text("crt"), key: Secret::new(text("key")) })
        };
        let pairs =
            [Authority::Kubernetes.id().to_owned(), format!("{}-kubelet", self.id.name)].map(pair).into();
        let keys = KeyStore { pairs, registries: self.keys.registries.clone(), ..KeyStore::default() };
        let mut assets = Assets::render(cluster, &keys)?;
        assets.keep(&asset_dir::edited(&cx.dirs.assets(cluster.name()))?);
        Ok(assets)
    }

    /// Returns the cluster's keys, with certificates for the addresses in `moved`.
    pub fn keys_for(&self, moved: &Cluster) -> Result<KeyStore, CommandError> {
        let (mut keys, cluster) = (self.keys.clone(), self.copy.on(moved, moved.images.clone())?);
        keystore::ensure(&mut keys, &cluster, &BTreeMap::new(), OffsetDateTime::now_utc())?;
        Ok(keys)
    }
}

/// Reads a file below [`SECRETS_DIR`]. The driver follows no link out of the node.
fn read_secret(cx: &Context, node: &NodeId, file: &str) -> Result<Option<String>, CommandError> {
    let bytes = cx.local_driver().get_file(node, format!("{SECRETS_DIR}/{file}").as_str().into())?;
    Ok(bytes.map(String::from_utf8).transpose()?)
}
