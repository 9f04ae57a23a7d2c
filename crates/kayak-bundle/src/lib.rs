//! What a cluster is made of: every image, built from pinned upstream sources.
//!
//! A *bundle* is an OCI image layout with one uncompressed layer per image. [`Catalog`] says what
//! goes into one, without one being there; [`build()`] makes it; [`Bundle`] reads it, checks it,
//! unpacks it and moves it to other machines. The same inputs give the same bytes everywhere.
//!
//! All functions block; async callers run them on a separate thread.

pub mod architecture;
mod archive;
pub mod build;
mod bundle;
mod catalog;
mod digest;
mod files;
#[cfg(test)]
mod fixture;
mod layout;
mod previous;
pub mod registry;
mod transfer;
mod tree;
mod unpack;
mod userland;
mod version;

pub use self::architecture::own as architecture;
pub use self::archive::{ArchiveError, ImportError};
pub use self::build::{BuildError, BuildEvent, Options, build};
pub use self::bundle::{Bundle, Damage, DamageKind, Image, OpenError};
pub use self::catalog::{Catalog, CatalogError, Component, ImageSpec, is_own_image, minors};
pub use self::digest::{Digest, NotADigest};
pub use self::files::FileError;
pub use self::transfer::{Incoming, TransferError};
pub use self::unpack::UnpackError;
pub use self::version::{NotAVersion, Version};
