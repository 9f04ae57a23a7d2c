//! The names of backups in a directory or bucket, such as `home_1a2b3c4d_20261225T070000Z_scheduled.age`.

use std::fmt;

use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

pub(crate) const EXTENSION: &str = ".age";

/// Retention counts each kind by itself, so that frequent backups do not displace the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Scheduled,
    Manual,
    WithVolumes,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual => "manual",
            Self::WithVolumes => "volumes",
        }
    }
}

/// Ordered by time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// In Unix seconds.
    pub time: i64,
    /// The name of the cluster and a digest of its keys: a new, empty cluster must not delete the backups of the lost one.
    pub cluster: String,
    pub kind: Kind,
}

impl Name {
    pub(crate) fn parse(file: &str) -> Option<Self> {
        let (rest, word) = file.strip_suffix(EXTENSION)?.rsplit_once('_')?;
        let (cluster, time) = rest.rsplit_once('_')?;
        let name = Self {
            time: OffsetDateTime::parse(time, &Iso8601::PARSING).ok()?.unix_timestamp(),
            cluster: cluster.into(),
            kind: [Kind::Scheduled, Kind::Manual, Kind::WithVolumes]
                .into_iter()
                .find(|kind| kind.word() == word)?,
        };
        (name.to_string() == file).then_some(name)
    }

    /// Returns the backups of the same cluster and kind up to this one's time, the newest first. Later ones come from a
    /// wrong clock, and must neither displace this one nor delay it.
    pub fn series(&self, mut all: Vec<Self>) -> Vec<Self> {
        all.retain(|it| (&it.cluster, it.kind) == (&self.cluster, self.kind) && it.time <= self.time);
        all.sort_by(|one, other| other.cmp(one));
        all.dedup();
        all
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = OffsetDateTime::from_unix_timestamp(self.time).map_err(|_| fmt::Error)?;
        let (date, (hour, minute, second)) = (time.date().to_string().replace('-', ""), time.to_hms());
        write!(f, "{}_{date}T{hour:02}{minute:02}{second:02}Z_{}{EXTENSION}", self.cluster, self.kind.word())
    }
}
