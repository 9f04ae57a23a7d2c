//! The simulated machine that driver and API share, and the points at which a run on it can be interrupted.

use std::env;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::watch;

use crate::objects::Etcd;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// kayak is killed.
    Kill,
    /// The node stops, and kayak continues.
    Power,
}

/// The points at which to interrupt runs. `make soak` tries all; other runs begin anywhere, so that they try all in time.
pub(crate) fn points() -> impl Iterator<Item = usize> {
    const STEP: usize = 16;
    let is_soak = env::var_os("KAYAK_SOAK").is_some();
    let (first, step) = if is_soak { (0, 1) } else { (fastrand::usize(..STEP), STEP) };
    (first..).step_by(step)
}

/// As [`points`], after all of the `first` points: an operation's own steps are few, and come early.
pub(crate) fn every_point(first: usize) -> impl Iterator<Item = usize> {
    (0..first).chain(points().map(move |point| first + point))
}

/// As [`points`], with all points of the last phases of a run that passes `count` points.
pub(crate) fn every_last_point(last: usize, count: usize) -> impl Iterator<Item = usize> {
    points().take_while(move |point| point + last < count).chain(count - last..count)
}

/// The points of a run: before each effect, and at each event.
#[derive(Default)]
struct Points {
    passed: usize,
    fault: Option<(usize, Fault)>,
    last: String,
}

pub(crate) struct Sim {
    world: Mutex<World>,
    changed: watch::Sender<()>,
    points: Mutex<Points>,
    killed: watch::Sender<bool>,
}

impl std::fmt::Debug for Sim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a simulated machine")
    }
}

impl Sim {
    pub(crate) fn new(world: World) -> Self {
        let (changed, killed) = (watch::Sender::new(()), watch::Sender::new(false));
        Self { world: Mutex::new(world), changed, points: Mutex::default(), killed }
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap()
    }

    /// Changes the world, and notifies watchers.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut World) -> T) -> T {
        let changed = change(&mut self.world());
        self.changed.send_replace(());
        changed
    }

    /// Changes objects in etcd.
    pub(crate) fn change_etcd<T>(&self, change: impl FnOnce(&mut Etcd) -> T) -> T {
        self.change(|world| change(&mut world.node.as_mut().expect("an API server answered").etcd))
    }

    pub(crate) fn etcd<T>(&self, look: impl FnOnce(&Etcd) -> T) -> T {
        look(&self.world().node.as_ref().expect("an API server answered").etcd)
    }

    /// Is notified of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Begins a run, with a fault at one of its points.
    pub(crate) fn begin(&self, fault: Option<(usize, Fault)>) {
        *self.points.lock().unwrap() = Points { fault, ..Points::default() };
        self.killed.send_replace(false);
    }

    /// Waits until the run is killed.
    pub(crate) async fn killed(&self) {
        let mut killed = self.killed.subscribe();
        // The sender lives as long as this.
        let _ = killed.wait_for(|killed| *killed).await;
    }

    /// How many points the run has passed.
    pub(crate) fn passed(&self) -> usize {
        self.points.lock().unwrap().passed
    }

    /// Describes the last point of the run.
    pub(crate) fn point(&self) -> String {
        let points = self.points.lock().unwrap();
        format!("point {} ({})", points.passed, points.last)
    }

    /// Passes a point, and injects the fault if it is due.
    pub(crate) fn pass(&self, what: &str) {
        let fault = {
            let mut points = self.points.lock().unwrap();
            if *self.killed.borrow() {
                return;
            }
            what.clone_into(&mut points.last);
            let fault = points.fault.filter(|(at, _)| *at == points.passed).map(|(_, fault)| fault);
            points.passed += 1;
            fault
        };
        match fault {
            Some(Fault::Kill) => drop(self.killed.send_replace(true)),
            Some(Fault::Power) => self.change(World::lose_power),
            None => {}
        }
    }

    /// Passes the point before an effect. A killed run never returns from it.
    pub(crate) async fn effect(&self, what: &str) {
        tokio::task::yield_now().await;
        self.pass(what);
        if *self.killed.borrow() {
            std::future::pending::<()>().await;
        }
    }
}
