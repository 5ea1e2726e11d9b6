//! Starts, controls and stops the cluster of `fs-node demo`: a lock server and filesystem nodes, each a child process
//! on loopback. The demo sends commands (`Order`) to a node's standard input, and reads events from its standard
//! output.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::time::Duration;

use dlm_locks::internal::HoldRule;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::process::{ChildOutput, Process};
use super::protocol::{Event, Order};
use super::{DemoConfig, DemoError};

/// How long a process may take to become ready.
const START_WAIT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(crate) struct Cluster {
    server: Process,
    endpoint: String,
    nodes: Vec<Process>,
    inbox: mpsc::UnboundedReceiver<(usize, ChildOutput)>,
    /// A node that closed its output.
    exited_node: Option<usize>,
}

impl Cluster {
    /// Starts the lock server on a free loopback port. With `allows_delay`, its links can be slowed later.
    pub(crate) async fn start(allows_delay: bool) -> Result<Self, DemoError> {
        let (sender, mut output) = mpsc::unbounded_channel();
        let mut arguments = ["lock-server", "--listen", "127.0.0.1:0"]
            .map(OsString::from)
            .to_vec();
        if allows_delay {
            arguments.push("--allow-faults".into());
        }
        let name = "the lock server".to_owned();
        let mut server = Process::start(name, &arguments, 0, sender).map_err(DemoError::Start)?;
        let (_sender, inbox) = mpsc::unbounded_channel();
        match timeout(START_WAIT, output.recv()).await {
            Ok(Some((_, ChildOutput::Line(endpoint)))) => Ok(Self {
                server,
                endpoint,
                nodes: Vec::new(),
                inbox,
                exited_node: None,
            }),
            Ok(_) => Err(death_error(&mut server).await),
            Err(_) => Err(DemoError::Silent(server.name)),
        }
    }

    /// Returns the lock server's address.
    pub(crate) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Starts `count` nodes and waits until all have joined.
    pub(crate) async fn start_nodes(
        &mut self,
        config: &DemoConfig,
        count: usize,
        rule: HoldRule,
        volume: &Path,
    ) -> Result<(), DemoError> {
        let (sender, inbox) = mpsc::unbounded_channel();
        self.inbox = inbox;
        self.exited_node = None;
        for number in 0..count {
            let name = format!("node{number}");
            let mut arguments: Vec<OsString> = ["run", "--orders", "--name", &name]
                .into_iter()
                .chain(["--hold-rule", rule.name()])
                .chain(["--endpoint", &self.endpoint, "--volume"])
                .map(OsString::from)
                .collect();
            arguments.push(volume.into());
            if let Some(hold_ms) = config.hold_ms {
                arguments.extend(["--hold-ms".into(), hold_ms.to_string().into()]);
            }
            let node = Process::start(name, &arguments, number, sender.clone());
            self.nodes.push(node.map_err(DemoError::Start)?);
        }
        self.wait_for_all(START_WAIT, |event| matches!(event, Event::Ready))
            .await?;
        if config.skips_write_backs {
            self.order(|_| Order::SkipWriteBacks).await?;
        }
        Ok(())
    }

    /// Waits until every node has sent an event that `wanted` accepts, and returns the events in node order. Fails with
    /// [`DemoError::Silent`] if no event arrives within the timeout `patience`.
    pub(crate) async fn wait_for_all(
        &mut self,
        patience: Duration,
        wanted: impl Fn(&Event) -> bool,
    ) -> Result<Vec<Event>, DemoError> {
        let mut events = BTreeMap::new();
        while let Some(first) = (0..self.nodes.len()).find(|node| !events.contains_key(node)) {
            let Ok(next) = timeout(patience, self.next()).await else {
                return Err(DemoError::Silent(self.nodes[first].name.clone()));
            };
            let (number, event) = next?;
            if wanted(&event) {
                events.entry(number).or_insert(event);
            }
        }
        Ok(events.into_values().collect())
    }

    /// Returns the next event from any node. Cancel-safe. Fails with [`DemoError::Died`] if a node or the server has
    /// died.
    pub(crate) async fn next(&mut self) -> Result<(usize, Event), DemoError> {
        while self.exited_node.is_none() {
            let message = tokio::select! {
                biased;
                _ = self.server.ended() => return Err(death_error(&mut self.server).await),
                message = self.inbox.recv() => message,
            };
            match message {
                Some((number, ChildOutput::Line(line))) => {
                    let garbled = |source| DemoError::Garbled(format!("node{number}"), source);
                    return Ok((number, serde_json::from_str(&line).map_err(garbled)?));
                }
                // Store the node's number, because the caller may cancel while `exit_error` waits for the node's error
                // output.
                Some((number, ChildOutput::Ended)) => self.exited_node = Some(number),
                None => return Err(DemoError::Start(io::ErrorKind::BrokenPipe.into())),
            }
        }
        Err(self.exit_error(self.exited_node.unwrap_or_default()).await)
    }

    /// Sends each node the command that `order` builds for the node's number.
    pub(crate) async fn order(&mut self, order: impl Fn(usize) -> Order) -> Result<(), DemoError> {
        for number in 0..self.nodes.len() {
            let line = serde_json::to_string(&order(number)).expect("an order is plain data");
            if self.nodes[number].send(line).await.is_err() {
                return Err(self.exit_error(number).await);
            }
        }
        Ok(())
    }

    /// Stops all nodes, which write back and release their locks.
    ///
    /// # Errors
    /// [`DemoError::Died`] if a node exited with a failure, [`DemoError::Hangs`] if it had to be killed.
    pub(crate) async fn stop_nodes(&mut self) -> Result<(), DemoError> {
        let mut first_error = None;
        for mut node in self.nodes.drain(..) {
            let error = match node.stop().await {
                Some(status) if status.success() => continue,
                Some(_) => death_error(&mut node).await,
                None => DemoError::Hangs(node.name),
            };
            first_error.get_or_insert(error);
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Stops all processes, whatever their state.
    pub(crate) async fn end(mut self) {
        // Stop the nodes concurrently, so that they share one grace period.
        let stop = |mut node: Process| tokio::spawn(async move { node.stop().await });
        for node in self.nodes.drain(..).map(stop).collect::<Vec<_>>() {
            // A panic of the task has already been printed.
            let _ = node.await;
        }
        self.server.stop().await;
    }

    /// Builds the error for a node that has exited. If the server has exited too, the error names the server instead.
    async fn exit_error(&mut self, number: usize) -> DemoError {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if self.server.has_ended() {
            return death_error(&mut self.server).await;
        }
        death_error(&mut self.nodes[number]).await
    }
}

async fn death_error(process: &mut Process) -> DemoError {
    DemoError::Died {
        name: process.name.clone(),
        how: process.describe_exit().await,
    }
}
