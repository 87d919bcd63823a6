import assert from "node:assert/strict";
import { test } from "node:test";
import {
  describeEvidence, describeGroups, describeInstance, describeLane, describeLayer2, describeMember,
  describePrimary, describeProblems, describeProgram, describeProposal, describeReadiness,
  describeSequencer, describeSiteQuorums, describeSites, describeWaitingVersions, isByzantine,
  siteOf, splitDivergent,
} from "./status.mjs";

const charge = { id: 3, evidence: { charge: "wrong-result" } };
const status = (standing, ...divergent) => ({
  replica: 0, copy: { url: "http://127.0.0.1:9000", standing }, divergent,
});

test("a service inside the replicas has no instances", () => {
  assert.equal(describeInstance(0, { replica: 0, divergent: [charge] }), undefined);
});

test("another member's instance is shown as it was last seen", () => {
  assert.deepEqual(describeInstance(0, status("in-step")), { text: "in step", kind: "good" });
  const unknown = { text: "no request since this replica started", kind: "" };
  assert.deepEqual(describeInstance(1, status("in-step")), unknown);
  assert.deepEqual(describeInstance(3, status("in-step", charge)), unknown);
  const reports = [{ id: 1, seconds: 5 }, { id: 2, seconds: 7300 }];
  const seen = (id) => describeInstance(id, { ...status("in-step"), reports });
  assert.deepEqual(seen(1), { text: "agreed 5 s ago", kind: "good" });
  assert.deepEqual(seen(2), { text: "agreed 2 h ago", kind: "" });
});

test("a ready replica with a problem does not look healthy", () => {
  const troubled = { ready: true, problems: [{ code: "program-ended", reason: "it is stopped" }] };
  assert.deepEqual(describeProblems(troubled), ["it is stopped (quorate explain program-ended)"]);
  const kinds = [troubled, { ready: true }, { ready: false }].map(describeReadiness);
  assert.deepEqual(kinds.map(({ kind }) => kind), ["bad", "good", "warn"]);
});

test("the local instance is shown with the state that its replica reports", () => {
  assert.deepEqual(describeInstance(0, status("restoring")), { text: "restoring", kind: "warn" });
  const silent = { id: 0, evidence: { copy: "silent", slot: 7 } };
  const expected = { text: "fenced, gave no response in slot 7", kind: "bad" };
  assert.deepEqual(describeInstance(0, status("fenced", silent)), expected);
});

test("a differing instance is shown, and its replica does not count as Byzantine", () => {
  const differs = { id: 2, evidence: { copy: "differs", slot: 9 } };
  const expected = { text: "responded differently in slot 9", kind: "bad" };
  assert.deepEqual(describeInstance(2, status("fenced", differs)), expected);
  assert.deepEqual([isByzantine(differs), isByzantine(charge)], [false, true]);
  const description = describeEvidence(differs.evidence);
  assert.equal(description, "has a service instance that responded differently");
  assert.equal(describeEvidence(charge.evidence), "diverged: wrong-result");
  assert.equal(describeEvidence(undefined), "diverged: see the evidence");
});

test("an instance that gave no response is silent, and not divergent", () => {
  const instance = (id, copy) => ({ id, evidence: { copy, slot: 7 } });
  const differs = instance(0, "differs");
  const divergent = [differs, instance(1, "silent"), instance(2, "silent"), charge];
  const peers = [{ id: 1, connected: true }, { id: 2, connected: false }];
  assert.deepEqual(splitDivergent({ divergent, peers }), {
    diverged: [differs, charge],
    silent: [
      "r1 has a service instance that gave no response; that replica's status says why",
      "r2 has a service instance that gave no response; the link to that replica is down",
    ],
  });
});

test("layer 2 is shown with its heights and its leader, if it has one", () => {
  const layer2 = {
    leader: "s0", epoch: 2, paired: true, soft: 120, final: 118,
    unposted_bytes: 900, oldest_pending_ms: 40,
    members: [{ name: "s0", role: "leading" }, { name: "s1", role: "standby" }],
  };
  assert.deepEqual(describeLayer2(layer2), {
    sequencer: "s0 leads in term 2, s1 standby",
    heights: "soft height 120, final height 118; 900 bytes pending for 40 ms",
    kind: "good",
  });
  const silent = [{ name: "s0" }, { name: "s1", role: "standby" }];
  const { sequencer, kind } = describeLayer2({ ...layer2, leader: null, members: silent });
  assert.deepEqual([sequencer, kind], ["no leader, s0 does not respond, s1 standby", "bad"]);
});

test("a lane is shown beside its owner", () => {
  const lanes = [[0, 0], [1, 9], [0, 0], [null, 0]]
    .map(([leader, probation], owner) => ({ owner, leader, probation }));
  assert.deepEqual(lanes.flatMap(({ owner }) => describeLane(owner, { lanes })), [
    "leads its lane", "leads its lane, on probation", "r0 leads its lane",
    "its lane is changing view",
  ]);
  assert.deepEqual(describeLane(0, {}), []);
});

test("a sequencer's status shows its role, the leader and both heights", () => {
  const own = {
    role: "standby", epoch: 3, leader: 0, paired: true, soft: 9, final: 7, unposted_bytes: 80,
    oldest_pending_ms: 12,
  };
  const lines = (changes) => describeSequencer({ ...own, ...changes }, ["east", "west"])
    .map(({ figure, note, kind }) => `${figure}|${note}|${kind}`);
  assert.deepEqual(lines(), [
    "standby|both sequencers sign responses|good", "3|east leads|",
    "9|requests that are promised|", "7|80 bytes pending for 12 ms|",
  ]);
  const alone = { role: "leading", paired: false };
  assert.equal(lines(alone)[0], "leading|no standby signs responses|warn");
  assert.equal(lines({ role: "broken: it differs" })[0], "broken|it differs|bad");
  assert.equal(lines({ difference: { reason: "entry 4" } })[0], "standby|entry 4|bad");
  assert.equal(lines({ leader: null })[1], "3|no leader|bad");
});

const sitesOf = (count, size) => Array.from({ length: count }, (_, site) => ({
  name: "abcde"[site], replicas: [...Array(size).keys()].map((at) => site * size + at),
  representatives: null, entries: null, silent_ms: null,
}));

test("an engine without sites shows none", () => {
  const flat = { replica: 0, primary: 1 };
  assert.equal(siteOf(0, flat), undefined);
  assert.equal(describePrimary(flat), "the primary is r1");
  assert.deepEqual(describeSites(flat), []);
  assert.equal(describeSiteQuorums(flat), "");
});

test("sites show which one leads, which are silent, and who represents them", () => {
  const [a, b, c] = sitesOf(3, 4);
  const sites = [
    { ...a, representatives: [4, 0], entries: 0, silent_ms: 0 }, b,
    { ...c, representatives: [5, 9], entries: 12 },
  ];
  const seen = { replica: 6, primary: 4, sites };
  assert.equal(describePrimary(seen), "the primary is r4, site b leads");
  assert.deepEqual(describeSites(seen).map(Object.values), [
    ["a", "", "silent for 0 s", "bad", "", "0"],
    ["b", "this site, leads", "up", "good", "", ""],
    ["c", "", "up", "good", "r5 here, r9 there", "12"],
  ]);
});

test("quorums are counted by site", () => {
  const text = (count, size) => describeSiteQuorums({ sites: sitesOf(count, size) });
  assert.match(text(3, 4), /3 replicas in each of 2 sites.* 3 of one site. At most 1 /);
  assert.match(text(4, 5), /4 replicas in each of 3 sites.* 4 of one site. At most 1 /);
  assert.match(text(5, 7), /5 replicas in each of 3 sites.* 5 of one site. At most 2 /);
});

test("each group is shown with its part of the tenants", () => {
  assert.deepEqual(describeGroups({}), []);
  const groups = ["g10", "g0", "g", "order"].map((name) => ({ name, gateways: ["a", "b"] }));
  const [own, ...others] = describeGroups({ group: "g10", groups });
  assert.deepEqual(own, { name: "g10 (this group)", tenants: "1/4", gateways: "a, b" });
  assert.deepEqual(others.map(({ tenants }) => tenants), ["1/2", "all", "none"]);
});

test("a replica is shown with its organisation, if that is known", () => {
  const shown = [undefined, null, "a.example", "a\n\u202eb"].map((name) => describeMember(2, name));
  assert.deepEqual(shown, ["r2", "r2", "r2 (a.example)", "r2 (a  b)"]);
});

test("a proposal shows each warning on one line, and names who is not ready", () => {
  const open = {
    proposal: "12-34", changes: ["replace r2"], accepted: [0], needed: 3, ready: [],
    waiting: [{ replica: 1 }, { replica: 2, name: "e.example", reason: "no link" }],
  };
  assert.deepEqual(describeProposal({ ...open, warnings: ["two of four\nready: r1"] }), [
    "proposal 12-34", "replace r2", "warning: two of four ready: r1",
    "accepted:  r0 (3 are needed)", "ready:     nobody", "not ready: r1: too few have accepted",
    "not ready: r2 (e.example): no link",
  ]);
  assert.doesNotMatch(describeProposal(open).join(), /warning/);
});

test("each waiting version is shown once, with the replicas that accept it", () => {
  for (const deployment of [undefined, null, { accepted: [], needed: 3 }]) {
    assert.deepEqual(describeWaitingVersions({ deployment }), []);
  }
  const accepted = ["bb", "aa", "bb"].map((version, replica) => ({ replica, version }));
  assert.deepEqual(describeWaitingVersions({ deployment: { accepted, needed: 3 } }), [
    ["version aa", "accepted:  r1 (3 are needed)"],
    ["version bb", "accepted:  r0, r2 (3 are needed)"],
  ]);
  const [lines] = describeWaitingVersions({ deployment: { accepted, needed: 6, needed_sites: 2 } });
  assert.equal(lines[1], "accepted:  r1 (6 are needed: 3 in each of 2 sites)");
});

test("a program's version, last checkpoint and erasure are named if there are any", () => {
  assert.deepEqual(describeProgram({}), []);
  const copy = { version: "ab".repeat(32), rules: { last_checkpoint: 53 } };
  assert.deepEqual(describeProgram({ copy, log: { erase_after_days: 30 } }), [
    "program abababababab", "last checkpoint before entry 53", "requests are erased after 30 days",
  ]);
});
