//! Changes the [`Record`] on all machines, under their locks.

use camino::Utf8Path;
use futures::future::{join_all, try_join_all};
use kayak_core::base::chain::chain;
use kayak_system::runtime::block_on;

use super::open::Summaries;
use super::protocol::Request;
use super::record::{CHECKOUT, Record, Summary};
use super::{Machine, Machines, MachinesError, guard};
use crate::driver::Cause;

impl Machines {
    /// Locks the cluster on all machines that can be reached, until this process ends. Blocks.
    pub fn lock(&self) -> Result<(), MachinesError> {
        block_on(self.take_locks())
    }

    async fn take_locks(&self) -> Result<(), MachinesError> {
        // In the same order everywhere: of two processes, one gets all locks.
        let mut machines: Vec<_> = self.present().filter(|machine| machine.connection.is_open()).collect();
        machines.sort_by_key(|machine| machine.name());
        for machine in machines {
            let failed =
                |error: Cause| Cause::from(format!("machine `{}`: {}", machine.name(), chain(&*error)));
            machine.connection.lock().await.map_err(failed)?;
        }
        let summaries = self.summaries_of_open().await;
        if self.newer(&summaries).await?.is_some() {
            return Err(MachinesError::Changed);
        }
        // Some may have been off when they were first asked.
        self.recognise(&summaries)
    }

    async fn summaries_of_open(&self) -> Summaries {
        let open = self.present().filter(|machine| machine.connection.is_open());
        let ask = async |it: &Machine| (it.name().to_owned(), it.connection.summary().await);
        join_all(open.map(ask)).await.into_iter().collect()
    }

    /// Fails if a configured machine cannot be reached.
    pub async fn require_all(&self) -> Result<(), MachinesError> {
        Ok(try_join_all(self.configured().map(|(machine, _)| machine.connection.summary()))
            .await
            .map(drop)?)
    }

    /// Lets this process continue as if the machines that cannot be reached did not exist. With `nodes`, only those that have one
    /// of them and are no longer configured. Returns their nodes.
    pub fn give_up(&self, nodes: Option<&[String]>) -> Vec<String> {
        let is_lost = |machine: &&Machine| match nodes {
            None => block_on(machine.connection.summary()).is_err(),
            Some(nodes) => machine.is_gone && machine.placement.nodes.iter().any(|node| nodes.contains(node)),
        };
        let lost: Vec<_> =
            self.all.iter().filter(is_lost).flat_map(|it| it.placement.nodes.clone()).collect();
        guard(&self.given_up).extend(lost.clone());
        lost
    }

    /// Refuses machines on which `up` would start a second cluster, while the first one may be alive elsewhere, or a second node
    /// of one name.
    pub async fn require_same_cluster(&self) -> Result<(), MachinesError> {
        let summaries = self.summaries_of_open().await;
        for (machine, _) in self.configured() {
            let (Some(former), Some(Ok(Summary::Nothing))) = (&machine.former, summaries.get(machine.name()))
            else {
                continue;
            };
            if let Ok(Summary::Replica { holder: Some(holder), .. }) = former.summary().await
                && holder == machine.name()
            {
                return Err(MachinesError::Moved(holder));
            }
        }
        self.require_current().await?;
        let exists = self.record().revision > 0
            || summaries.values().any(|it| matches!(it, Ok(Summary::Replica { .. })));
        if exists && !self.has_keys(&summaries) { Err(MachinesError::Lost) } else { Ok(()) }
    }

    /// Refuses a record whose controllers were all replaced meanwhile. Its workers belong to a cluster that is alive.
    pub async fn require_current(&self) -> Result<(), MachinesError> {
        let (summaries, own) = (self.summaries_of_open().await, self.record().revision);
        let is_newer =
            |summary: &_| matches!(summary, &Ok(Summary::Replica { revision, .. }) if revision > own);
        if summaries.values().any(is_newer) && !self.has_keys(&summaries) {
            Err(MachinesError::Outdated)
        } else {
            Ok(())
        }
    }

    /// Whether a configured machine with a controller has the cluster's keys.
    fn has_keys(&self, summaries: &Summaries) -> bool {
        self.configured().filter(|(_, placement)| placement.has_controller()).any(|(machine, _)| {
            matches!(summaries.get(machine.name()), Some(Ok(Summary::Replica { has_files: true, .. })))
        })
    }

    /// Gives the machines a new revision if the files of an asset directory have changed, or the placement.
    pub(super) async fn publish_assets(&self, directory: &Utf8Path) -> Result<(), Cause> {
        self.publish(|record| record.with_assets(directory)).await
    }

    /// Gives the machines a new revision if `change` changes the record, or if the placement has changed.
    pub(super) async fn publish(
        &self,
        change: impl FnOnce(Record) -> Result<Record, Cause>,
    ) -> Result<(), Cause> {
        let last = self.record().clone();
        let mut record = change(Record { machines: self.placements(), ..last.clone() })?;
        if record.id.is_empty() {
            let mut id = [0; 16];
            rustix::rand::getrandom(&mut id, rustix::rand::GetRandomFlags::empty())?;
            record.id = kayak_core::object::hex(&id);
        }
        record.revision += u64::from(record != last);
        let summaries = self.summaries_of_open().await;
        let mut machines: Vec<_> = self.configured().collect();
        // Workers with a record and controllers without one would look like a lost cluster.
        machines.sort_by_key(|(machine, _)| !machine.placement.has_controller());
        for (machine, _) in machines {
            let has_controller =
                self.placements().iter().any(|it| it.name == machine.name() && it.has_controller());
            let copy = record.for_machine(machine.name(), has_controller);
            if !matches!(summaries.get(machine.name()), Some(Ok(found)) if *found == Summary::of(Some(copy.clone()), true))
            {
                machine.connection.ask::<()>(&Request::WriteRecord(Box::new(copy))).await?;
            }
        }
        // This machine may just have been removed from the cluster, with its directory.
        if record != last && self.dirs.assets(&self.cluster).exists() {
            record.write(&self.dirs.cluster(&self.cluster).join(CHECKOUT))?;
        }
        *self.record() = record;
        Ok(())
    }
}
