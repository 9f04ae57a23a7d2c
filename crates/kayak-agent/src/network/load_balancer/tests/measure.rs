//! Compares connections through the load balancer with direct ones. docs/measurements.md has the results.
//!
//! ```text
//! cargo test --release --workspace --lib load_balancer::tests::measure -- --ignored --nocapture
//! ```

use std::io::{Read, Write};
use std::net::TcpStream as StdStream;
use std::sync::mpsc;

use super::*;

const PORT: u16 = 17200;
const CONNECTIONS: usize = 3000;
const ROUND_TRIPS: usize = 30_000;
const MEBIBYTES: u64 = 2048;
/// Direct and relayed connections take turns, because the machine does other things too.
const ROUNDS: usize = 5;

#[test]
#[ignore = "a benchmark"]
#[expect(clippy::print_stdout, reason = "it prints its results")]
fn compare_with_direct_connections() {
    let authority = Arc::new(authority());
    let (instance, frontend) = (start_instance(&authority), start_frontend(authority));
    let mut measured = [(); 2].map(|()| [(); 3].map(|()| Vec::new()));
    for _ in 0..ROUNDS {
        for (address, results) in [instance, frontend].iter().zip(&mut measured) {
            let figures = [first_answer(*address), round_trip(*address), rate(*address)];
            figures.into_iter().zip(results).for_each(|(figure, results)| results.push(figure));
        }
    }
    let [direct, through] = measured.map(|results| results.map(median));
    let names = ["new connection and one answer, µs", "round trip on a connection, µs", "one stream, MiB/s"];
    for ((name, direct), through) in names.iter().zip(direct).zip(through) {
        println!("{name}: {direct:.0} direct, {through:.0} through the load balancer");
    }
}

/// Starts the instance on another thread, since a real one is another process.
fn start_instance(authority: &Arc<Authority>) -> SocketAddr {
    let authority = Arc::clone(authority);
    on_thread(move |report| async move {
        let process = Process::start("measured", PORT, &authority, 200).await;
        report.send(process.address).unwrap();
        std::future::pending::<()>().await;
    })
}

fn start_frontend(authority: Arc<Authority>) -> SocketAddr {
    on_thread(move |report| async move {
        let lb = LoadBalancer::with(authority, [127, 0, 0, 1], PORT).await;
        let instance = Instance { uid: "measured".into(), pod: "pod".into(), created_at: i64::MAX };
        lb.instances.send_replace([(COMPONENT.to_owned(), vec![instance])].into());
        lb.ready(&["measured"]).await;
        report.send(lb.cluster).unwrap();
        std::future::pending::<()>().await;
    })
}

/// Runs a task forever in an event loop like the agent's, and returns the address that it reports.
fn on_thread<F: Future<Output = ()>>(
    run: impl FnOnce(mpsc::Sender<SocketAddr>) -> F + Send + 'static,
) -> SocketAddr {
    let (report, reported) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(report));
    });
    reported.recv().unwrap()
}

/// Returns the microseconds from the start of a connection to the first answer.
fn first_answer(address: SocketAddr) -> f64 {
    median((0..CONNECTIONS).map(|_| {
        let begin = std::time::Instant::now();
        drop(connect_to(address, b'x'));
        micros(begin)
    }))
}

/// Returns the microseconds from a small request to its response.
fn round_trip(address: SocketAddr) -> f64 {
    let mut stream = connect_to(address, b'x');
    median((0..ROUND_TRIPS).map(|_| {
        let begin = std::time::Instant::now();
        stream.write_all(&[7; 100]).unwrap();
        stream.read_exact(&mut [0; 100]).unwrap();
        micros(begin)
    }))
}

/// Returns the MiB per second of one connection.
fn rate(address: SocketAddr) -> f64 {
    let mut stream = connect_to(address, FLOOD);
    let begin = std::time::Instant::now();
    let mut buffer = vec![0; 256 << 10];
    let mut left = MEBIBYTES << 20;
    while left > 0 {
        let count = stream.read(&mut buffer).unwrap();
        assert!(count > 0);
        left = left.saturating_sub(u64::try_from(count).unwrap());
    }
    f64::from(u32::try_from(MEBIBYTES).unwrap()) / begin.elapsed().as_secs_f64()
}

/// Opens a connection to the instance, and reads its name.
fn connect_to(address: SocketAddr, first: u8) -> StdStream {
    let mut stream = StdStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(&[first]).unwrap();
    stream.read_exact(&mut [0; "measured\n".len()]).unwrap();
    stream
}

fn micros(begin: std::time::Instant) -> f64 {
    begin.elapsed().as_secs_f64() * 1e6
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
