//! Versions of Kubernetes.

/// Major and minor version of `v1.36.3`.
pub(crate) fn minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.strip_prefix('v')?.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}
