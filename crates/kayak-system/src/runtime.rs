//! The one asynchronous runtime of a command. Connections to machines live in it, and answer pings while the command waits for
//! its user.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

/// It is never shut down: a pending read of the terminal would delay the exit until the next key.
pub static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("the process has no threads or files left")
});

/// Waits for `work`. The caller may itself run in [`RUNTIME`], but in no runtime with a single thread.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| RUNTIME.block_on(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_outlive_the_call_that_spawned_them_and_calls_nest() {
        let (send, receive) = tokio::sync::oneshot::channel();
        let (task,) = block_on(async { (tokio::spawn(async { block_on(receive) }),) });
        send.send(7).unwrap();
        assert_eq!(block_on(async { block_on(task) }).unwrap(), Ok(7));
    }
}
