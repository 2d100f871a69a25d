//! `kingbus-sim-madsim` is `kingbus-sim` with madsim's network and clock between the nodes.
//!
//! A bias in our own network model could hide bugs in the nodes. madsim's delivers each frame as an
//! independent datagram. Build it with `ci/madsim`, because madsim needs a compiler flag.

#[cfg(not(madsim))]
compile_error!("madsim needs a compiler flag: use ci/madsim, or RUSTFLAGS='--cfg madsim'");

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use kingbus_sim::engine::Transport;
use kingbus_sim::runner::cli;
use kingbus_sim::runner::run::{BACKEND, Backend};
use kingbus_sim::schedule::Schedule;
use madsim::Config;
use madsim::net::{Endpoint, NetSim};
use madsim::runtime::{NodeHandle, Runtime};
use madsim::time::{TimeHandle, timeout};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const TAG: u64 = 0;

fn main() -> ExitCode {
    BACKEND.get_or_init(|| Backend {
        command: "ci/madsim",
        transport: |schedule| Box::new(Madsim::new(schedule)),
    });
    cli::main()
}

struct Madsim {
    machines: Vec<(NodeHandle, Endpoint)>,
    /// The time and the number of each datagram that has arrived.
    arrivals: UnboundedReceiver<(u64, u64)>,
    runtime: Runtime,
}

impl Madsim {
    fn new(schedule: &Schedule) -> Madsim {
        let settings = &schedule.settings;
        let mut config = Config::default();
        config.net.packet_loss_rate = settings.loss_ppm as f64 / 1e6;
        config.net.send_latency = Duration::from_micros(settings.delay_us_min)
            ..Duration::from_micros(settings.delay_us_max + 1);
        let runtime = Runtime::with_seed_and_config(schedule.seed, config);
        let (sender, arrivals) = unbounded_channel();
        let mut machines = Vec::new();
        for address in (0..schedule.nodes as usize).map(address) {
            let node = runtime.create_node().ip(address.ip()).build();
            let bound = runtime.block_on(node.spawn(Endpoint::bind(address)));
            let endpoint = bound.expect("the task ends").expect("the port is free");
            node.spawn(listen(endpoint.clone(), sender.clone()));
            machines.push((node, endpoint));
        }
        Madsim {
            machines,
            arrivals,
            runtime,
        }
    }
}

impl Transport for Madsim {
    fn send(&mut self, from: usize, to: usize, number: u64) {
        let (node, endpoint) = &self.machines[from];
        let endpoint = endpoint.clone();
        node.spawn(async move {
            endpoint
                .send_to(address(to), TAG, &number.to_le_bytes())
                .await
        });
    }

    fn receive(&mut self, deadline_us: u64) -> Option<(u64, u64)> {
        self.runtime.block_on(async {
            let Some(left_us) = deadline_us.checked_sub(now_us()) else {
                return self.arrivals.try_recv().ok();
            };
            timeout(Duration::from_micros(left_us), self.arrivals.recv())
                .await
                .ok()?
        })
    }

    fn heal(&mut self) {
        self.runtime.block_on(async {
            NetSim::current().update_config(|config| config.packet_loss_rate = 0.0)
        });
    }
}

/// Tasks and timers refer to each other, so a runtime would leak those that still run.
impl Drop for Madsim {
    fn drop(&mut self) {
        self.runtime.block_on(async {
            for (node, _) in self.machines.drain(..) {
                self.runtime.handle().kill(node.id());
            }
        });
    }
}

async fn listen(endpoint: Endpoint, arrivals: UnboundedSender<(u64, u64)>) {
    let mut number = [0; 8];
    while endpoint.recv_from(TAG, &mut number).await.is_ok() {
        arrivals
            .send((now_us(), u64::from_le_bytes(number)))
            .expect("the run continues");
    }
}

fn address(machine: usize) -> SocketAddr {
    ([10, 0, 0, machine as u8 + 1], 7_307).into()
}

fn now_us() -> u64 {
    TimeHandle::current().elapsed().as_micros() as u64
}
