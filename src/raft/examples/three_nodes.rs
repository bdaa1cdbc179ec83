//! Three nodes in one process elect a leader and commit an entry.

use std::collections::VecDeque;

use detcd_raft::{ConfState, Config, Message, NodeId, RaftCore, Recovered, Write};

struct Node {
    core: RaftCore,
    /// Stands in for stable storage.
    disk: Vec<Write>,
    /// The state machine: the commands applied so far.
    commands: Vec<String>,
}

impl Node {
    fn new(id: NodeId) -> Node {
        // A fixed seed is safe only because these nodes never restart.
        let seed = id;
        let config = Config::new(id, seed);
        let conf_state = ConfState { voters: [1, 2, 3].into(), learners: [].into() };
        let core = RaftCore::new(config, Recovered { conf_state, ..Recovered::default() });
        Node { core, disk: Vec::new(), commands: Vec::new() }
    }

    /// Runs the Ready loop, handling the parts of each `Ready` in the required order.
    fn drive(&mut self, network: &mut VecDeque<Message>) {
        while self.core.has_ready() {
            let ready = self.core.ready();
            assert_eq!(ready.violations, []);
            network.extend(ready.messages);

            // Votes and acknowledgments may be sent only after their write is durable.
            if let Some(mut write) = ready.write {
                let seq = write.seq;
                let promises = std::mem::take(&mut write.messages);
                self.disk.push(write); // A real driver writes and fsyncs here.
                network.extend(promises);
                self.core.persisted(seq);
            }

            for entry in ready.committed {
                // Each leader begins its term with an empty entry.
                if !entry.data.is_empty() {
                    self.commands.push(String::from_utf8_lossy(&entry.data).into_owned());
                }
                self.core.applied(entry.index);
            }
        }
    }
}

/// Ticks every node once, then delivers messages until the network is idle.
fn tick(nodes: &mut [Node]) {
    let mut network = VecDeque::new();
    for node in nodes.iter_mut() {
        node.core.tick();
        node.drive(&mut network);
    }
    while let Some(message) = network.pop_front() {
        let node = &mut nodes[message.to as usize - 1];
        node.core.step(message);
        node.drive(&mut network);
    }
}

fn main() {
    let mut nodes = [1, 2, 3].map(Node::new);
    for _ in 0..30 {
        tick(&mut nodes);
    }
    let leader = nodes[0].core.leader().expect("a leader should be elected");
    assert!(nodes.iter().all(|node| node.core.leader() == Some(leader)));
    println!("node {leader} leads term {}", nodes[0].core.term());

    // Any node accepts proposals; a follower forwards them to the leader.
    nodes[0].core.propose(vec!["x = 1".into()]).expect("a leader should be elected");
    tick(&mut nodes);
    for node in &nodes {
        assert_eq!(node.commands, ["x = 1"]);
        let mut written = node.disk.iter().flat_map(|write| &write.entries);
        assert!(written.any(|entry| entry.data == "x = 1"));
        println!("node {} applied {:?}", node.core.id(), node.commands);
    }
}
