//! Runs the stories in `testdata/lanes`, which show what happens to requests when lanes, the order,
//! or both fail. They have the format of [`crate::pbft::tests::stories`], but print only the
//! replicas' final states.
//!
//! | command | what it does |
//! |---|---|
//! | `submit 4` | submits this many requests, spread over the lanes |
//! | `run 300ms` | time passes |
//! | `settle` | time passes until all running replicas have all requests in their logs |
//! | `crash r2`, `start r2` | r2 loses what was not synced; it starts from its disk |
//! | `cut r3`, `heal r3` | disconnects r3; reconnects it |
//! | `depose` | all replicas suspect the order's primary |
//! | `send-only r3 r0` | from now on, r3 sends its proposals only to r0 |
//! | `propose r2` | r2 proposes one request, which nobody retries |
//! | `depose r2` | all replicas suspect the leader of r2's lane |
//! | `lose order.Prepare`, `lose lane.NewView r0` | such messages are lost; only those to r0 |
//! | `lose order.Prepare 1`, `stop-losing` | only those about position 1; ends all loss |
//! | `refer-again r2` | r0, the order's primary, refers to position 1 of r2's lane again |
//! | `log` | prints each slot, and the lanes' positions after it |
//! | `show` | prints the state of every replica |

use super::*;
use crate::{
    pbft::tests::stories::{StoryRunner, assert_stories_match},
    wire::Status,
};

/// The time limit for `settle`.
const LIMIT: Duration = Duration::from_secs(60);

struct Stage {
    network: Network<Cluster>,
    submitted: u64,
    output: String,
    commands: usize,
}

impl Default for Stage {
    fn default() -> Self {
        let network = Network::new(Cluster::new(4), 1, Conditions::RELIABLE);
        Self { network, submitted: 0, output: String::new(), commands: 0 }
    }
}

impl Stage {
    fn replica(&self, word: Option<&str>) -> Result<ReplicaId, String> {
        let word = word.ok_or("the command needs a replica")?;
        let id = word.strip_prefix('r').and_then(|it| it.parse().ok()).map(ReplicaId);
        let known = id.filter(|id| id.position() < self.network.nodes.len());
        known.ok_or_else(|| format!("there is no replica {word}"))
    }

    fn print(&mut self, line: &str) {
        self.output += line;
        self.output.push('\n');
    }

    fn settle(&mut self) -> Result<(), String> {
        if !self.network.run_until(LIMIT, |it| it.is_served() && it.is_caught_up()) {
            return Err("the requests are not in the log after a minute".to_owned());
        }
        let batches = self.network.log.values().flatten();
        let mut all: Vec<_> = batches.flat_map(|batch| batch.items.clone()).collect();
        let count = all.len();
        all.sort_by_key(|item| item.to_wire());
        all.dedup();
        let repeated = count - all.len();
        self.print(&format!("the log has all {} requests", all.len()));
        if repeated > 0 {
            self.print(&format!("{repeated} of them more than once, which are executed once"));
        }
        Ok(())
    }

    fn lose(&mut self, what: Option<&str>, which: Option<&str>) -> Result<(), String> {
        let what = what.ok_or("the command needs a kind of message")?.to_owned();
        let position = which.and_then(|it| it.parse().ok()).map(Slot);
        let receiver = self.replica(which).ok();
        self.network.losses.push(Box::new(move |to, message| {
            let instance = if message.instance == 0 { "order" } else { "lane" };
            let is_there =
                |position| matches!(message.body, Body::Prepare(it) if it.header.slot == position);
            format!("{instance}.{:?}", message.body).starts_with(&what)
                && position.is_none_or(is_there)
                && receiver.is_none_or(|receiver| receiver == to)
        }));
        Ok(())
    }

    /// Tells each replica that all others suspect the leader of a lane in its first view.
    fn depose_lane(&mut self, owner: ReplicaId) {
        let committee = self.network.subject.committee;
        let view = View(0);
        let stable = Slot(0);
        let committed = Slot(0);
        let stages = Vec::new();
        let active = true;
        let suspects = true;
        let pull = false;
        let round = 0;
        let body =
            Body::Status(Status { view, active, suspects, pull, round, stable, committed, stages });
        let message = Message { instance: Lanes::new(committee).instance(owner), body };
        for from in committee.replicas() {
            committee.replicas().for_each(|to| self.network.inject(from, to, message.clone()));
        }
    }

    fn refer_again(&mut self, owner: ReplicaId) {
        let cluster = self.network.subject.clone();
        let primary = ReplicaId(0);
        let instance = Lanes::new(cluster.committee).instance(owner);
        let digest = digest_of(Some(&cluster.command(0)));
        let items = vec![Item::Reference(Reference { instance, number: Slot(1), digest })];
        let command = Some(Arc::new(Batch { time: UnixMillis(0), items }));
        let slot = self.network.node(0).committed().next();
        let header = Header { view: View(0), slot, digest: digest_of(command.as_deref()) };
        let key = cluster.key(primary);
        let vote = Vote::sign(header, Phase::PrePrepare, primary, &key, &cluster.domain, 0);
        let message = Message { instance: 0, body: Body::PrePrepare(PrePrepare { vote, command }) };
        cluster
            .committee
            .replicas()
            .for_each(|to| self.network.inject(primary, to, message.clone()));
    }

    fn log(&mut self) {
        for (slot, state) in self.network.states.clone() {
            let what = self.network.log[&slot].as_ref().map_or("nothing", |_| "a batch");
            self.print(&format!("slot {slot} executes {what}; {state}"));
        }
    }

    fn show(&mut self) {
        for replica in self.network.subject.committee.replicas() {
            let node = self.network.node(replica.0);
            let line = match &node.engine {
                None => format!("{replica} is down"),
                Some(engine) => {
                    let engine = engine.engine();
                    let leader = |primary: Option<ReplicaId>| {
                        primary.map_or("nobody".to_owned(), |primary| primary.to_string())
                    };
                    let lanes = engine.lanes.iter().map(|lane| leader(lane.primary));
                    let lanes = lanes.collect::<Vec<_>>().join(" ");
                    let view = engine.view;
                    let order = leader(engine.primary);
                    format!("{replica}: order in v{view}, led by {order}; lanes led by {lanes}")
                }
            };
            self.print(&line);
        }
    }
}

impl StoryRunner for Stage {
    fn command(&mut self, line: &str) -> Result<(), String> {
        let mut words = line.split(' ');
        let verb = words.next().unwrap_or_default();
        let one = words.next();
        let other = words.next();
        self.commands += usize::from(verb != "show");
        match verb {
            "submit" => {
                let count: u64 = one
                    .and_then(|it| it.parse().ok())
                    .ok_or("the command needs a number of requests")?;
                self.network.submit(self.submitted..self.submitted + count);
                self.submitted += count;
            }
            "run" => {
                let time = one.and_then(|it| it.strip_suffix("ms")?.parse().ok());
                self.network.run_for(Duration::from_millis(time.ok_or("a time looks like 200ms")?));
            }
            "settle" => self.settle()?,
            "crash" => self.network.crash(self.replica(one)?),
            "start" => self.network.start(self.replica(one)?),
            "cut" | "heal" => {
                let replica = self.replica(one)?;
                self.network.node_mut(replica.0).cut_off = verb == "cut";
            }
            "propose" => {
                let command = self.network.subject.command(self.submitted);
                self.submitted += 1;
                self.network.feed(self.replica(one)?, Input::Propose(command));
            }
            "lose" => self.lose(one, other)?,
            "stop-losing" => self.network.losses.clear(),
            "refer-again" => self.refer_again(self.replica(one)?),
            "log" => self.log(),
            "depose" if one.is_some() => self.depose_lane(self.replica(one)?),
            "depose" => {
                for replica in self.network.subject.committee.replicas() {
                    self.network.feed(replica, Input::SuspectPrimary);
                }
            }
            "send-only" => {
                let replica = self.replica(one)?;
                let listener = self.replica(other)?;
                let others = self.network.subject.committee.replicas().filter(|it| *it != listener);
                let withheld = Behaviour::Withhold(others.collect());
                self.network.byzantine.insert(replica);
                let engine = self.network.node_mut(replica.0).engine.as_mut();
                engine.ok_or_else(|| format!("{replica} is down"))?.set(Some(withheld));
            }
            "show" => self.show(),
            _ => return Err(format!("there is no command {verb}")),
        }
        Ok(())
    }

    fn take_output(&mut self) -> String {
        match std::mem::take(&mut self.output) {
            output if output.is_empty() => "no output\n".to_owned(),
            output => output,
        }
    }

    fn inputs(&self) -> usize {
        self.commands
    }
}

#[test]
fn lanes_behave_as_the_stories_say() {
    assert_stories_match::<Stage>("lanes");
}
