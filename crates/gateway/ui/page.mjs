// The operations page, which fetches and shows a replica's or sequencer's status every two seconds.

import { connect, moment } from "./checker.mjs";
import { element } from "./exchange.mjs";
import { sequencerNames } from "./receipt.mjs";
import "./search.mjs";
import {
  describeCheckpointVotes, describeEvidence, describeGroups, describeInstance, describeLane,
  describeLayer2, describeMember, describePrimary, describeProblems, describeProgram,
  describeProposal, describeReadiness, describeRehearsal, describeSequencer, describeSiteQuorums,
  describeSites, describeWaitingVersions, isByzantine, siteOf, splitDivergent,
} from "./status.mjs";
import { NotVerified, parsePolicy, verifyCheckpoint } from "./verify.mjs";

const PERIOD_MS = 2000;
const ENTRIES_SHOWN = 20;
const BUNDLE_SIZE = 256;
const WELL_KNOWN = "/.well-known/quorate";

const byId = (id) => document.getElementById(id);
const setText = (id, text, kind = "") => {
  const target = byId(id);
  target.textContent = text;
  target.classList.remove("good", "bad", "warn");
  if (kind) target.classList.add(kind);
};

async function fetchOk(path) {
  const response = await fetch(path, { cache: "no-store" });
  if (!response.ok) throw new Error(`${path} returned status ${response.status}`);
  return response;
}

/** The policy is read once per epoch. */
let policy;
let policyEpoch;
/** The text of the policy chain, once members have changed. */
let chain = "";

async function refresh(shownSize) {
  const status = await (await fetchOk("/status")).json();
  const isSequencer = status.sequencer !== undefined;
  byId("of-replica").hidden = isSequencer;
  byId("of-sequencer").hidden = !isSequencer;
  if (isSequencer) {
    // A sequencer has no log to show, and its `epoch` is the leader's term.
    const epoch = status.members_epoch;
    if (policy === undefined || epoch !== policyEpoch) policy = await readPolicy({ epoch });
    policyEpoch = epoch;
    showSequencer(status);
    return undefined;
  }
  showStatus(status);
  const size = status.last_head?.size ?? 0;
  const { proposals } = await (await fetchOk(`${WELL_KNOWN}/proposals`)).json();
  showBlocks("proposals", proposals.map((open) => describeProposal(open, status)));
  const needsPolicy = policy === undefined || status.epoch !== policyEpoch;
  if (needsPolicy) {
    policy = await readPolicy(status);
    policyEpoch = status.epoch;
  }
  if (needsPolicy || size !== shownSize) {
    await Promise.all([showHead(status), showEntries(size)]);
  }
  return size;
}

const fetchText = async (name) => (await fetchOk(`${WELL_KNOWN}/${name}`)).text();

async function readPolicy({ epoch = 0, group } = {}) {
  const withoutGroups = epoch > 0 ? "policies" : "policy";
  // This starts at the first bundle, from which the form can reach every epoch of every group.
  const text = await fetchText(group ? `policies?group=${group}` : withoutGroups);
  const parsed = await parsePolicy(text);
  chain = parsed.parts.some(({ proofs }) => proofs.length > 0) ? text : "";
  // The default does not replace a policy that the user has entered.
  byId("checker").elements.namedItem("policy").defaultValue = chain || parsed.text;
  return parsed;
}

/** Another group can change its members at any time, so each check fetches its chain. */
const servedChain = (group) =>
  (group ? fetchText(`policies?group=${group}`).catch(() => chain) : chain);

function showSequencer(status) {
  const { sequencer, origin, layer_version: layerVersion, version } = status;
  document.title = `${sequencer} \u2013 ${origin.split("/")[0]}`;
  setText("title", `sequencer ${sequencer}`);
  const keys = policy.development ? " \u00b7 development keys" : "";
  setText("subtitle", `${origin} \u00b7 layer version ${layerVersion}${keys}`);
  setText("version", `Quorate ${version ?? ""}`.trim());
  const figures = describeSequencer(status, sequencerNames(policy));
  byId("sequencer-figures").replaceChildren(...figures.map(({ title, figure, note, kind }) =>
    element("div", [
      element("h2", title), element("p", figure, `figure ${kind}`), element("p", note),
    ])));
}

function showStatus(status) {
  const { replica, replicas, origin, engine, service, development, group } = status;
  const inGroup = group ? ` in ${group}` : "";
  document.title = `r${replica}${inGroup} \u2013 ${origin.split("/")[0]}`;
  setText("title", `r${replica} of ${replicas}${inGroup}`);
  const keys = development ? " \u00b7 development keys" : "";
  const facts = [origin, `epoch ${status.epoch ?? 0}`, engine, `service ${service}${keys}`];
  setText("subtitle", [...facts, ...describeProgram(status)].join(" \u00b7 "));
  setText("version", `Quorate ${status.version}`);
  const problems = describeProblems(status);
  byId("problems").hidden = problems.length === 0;
  setText("problems", problems.join("\n"));
  const readiness = describeReadiness(status);
  setText("ready", readiness.figure, readiness.kind);
  setText("reason", readiness.note);
  setText("view", String(status.view));
  setText("primary", describePrimary(status));
  setText("height", String(status.height));
  const behind = `${status.lag} behind the highest known slot`;
  setText("lag", status.lag === 0 ? "caught up" : behind, status.lag === 0 ? "" : "warn");
  byId("layer2").hidden = !status.layer2;
  if (status.layer2) {
    const { sequencer, heights, kind } = describeLayer2(status.layer2);
    setText("sequencer", sequencer, kind);
    setText("heights", heights);
  }
  showBlocks("versions", describeWaitingVersions(status));
  showBlocks("checkpoint", describeCheckpointVotes(status));
  byId("of-rehearsal").hidden = !status.rehearsal;
  setText("rehearsal", describeRehearsal(status));
  showGroups(status);
  showSites(status);
  showReplicas(status);
  const { diverged, silent } = splitDivergent(status);
  showDivergent(diverged);
  byId("silence").hidden = silent.length === 0;
  byId("silent").replaceChildren(...silent.map((line) => element("p", line, "warn")));
}

/** Shows each list of lines as a block, and hides the section if there are none. */
function showBlocks(id, blocks) {
  const texts = blocks.map((lines) => lines.join("\n"));
  byId(`of-${id}`).hidden = texts.length === 0;
  // Rendering again would clear the user's selection.
  if (texts.join("") === byId(id).textContent) return;
  byId(id).replaceChildren(...texts.map((text) => element("pre", text)));
}

function showGroups(status) {
  const groups = describeGroups(status);
  byId("of-groups").hidden = groups.length === 0;
  byId("groups").replaceChildren(...groups.map(({ name, tenants, gateways }) =>
    element("tr", [name, tenants, gateways].map((text) => element("td", text)))));
}

function showSites(status) {
  const sites = describeSites(status);
  byId("of-sites").hidden = sites.length === 0;
  byId("site-column").hidden = sites.length === 0;
  setText("site-quorums", describeSiteQuorums(status));
  byId("sites").replaceChildren(...sites.map((site) => element("tr", [
    element("td", site.name),
    element("td", site.link, site.kind),
    element("td", site.roles),
    element("td", site.representatives),
    element("td", site.entries, "number"),
  ])));
}

function showReplicas(status) {
  const { replica, name, primary, peers, divergent, operations } = status;
  byId("instances").hidden = !status.copy;
  const own = { id: replica, name, connected: true, operations, own: true };
  const all = [...peers, own].sort((one, other) => one.id - other.id);
  const rows = all.map((peer) => {
    const link = peer.own ? "this replica" : peer.connected ? "up" : "down";
    const isDivergent = divergent.some((one) => one.id === peer.id && isByzantine(one));
    const instance = describeInstance(peer.id, status);
    const site = siteOf(peer.id, status);
    const roles = [
      ...(peer.id === primary ? ["primary"] : []), ...describeLane(peer.id, status),
      ...(isDivergent ? ["divergent"] : []),
    ].join(", ");
    return element("tr", [
      element("td", describeMember(peer.id, peer.name)),
      ...(site === undefined ? [] : [element("td", site)]),
      element("td", link, peer.connected ? "good" : "bad"),
      element("td", roles, isDivergent ? "bad" : ""),
      ...(instance ? [element("td", instance.text, instance.kind)] : []),
      element("td", peer.operations && !peer.own ? linkTo(peer.operations) : ""),
    ]);
  });
  byId("replicas").replaceChildren(...rows);
}

/** Links to another replica's page. Only http and https URLs become links. */
function linkTo(operations) {
  if (!/^https?:\/\//.test(operations)) return operations;
  const link = element("a", operations);
  link.href = `${operations}/ui`;
  return link;
}

let shownDivergent;

function showDivergent(divergent) {
  // Rendering again would collapse the evidence that the user has expanded.
  const text = JSON.stringify(divergent);
  if (text === shownDivergent) return;
  shownDivergent = text;
  const shown = divergent.map(({ id, evidence }) => element("details", [
    element("summary", `r${id} ${describeEvidence(evidence)}`, "bad"),
    element("pre", JSON.stringify(evidence, null, 2)),
  ]));
  byId("divergent").replaceChildren(...(shown.length > 0 ? shown : [
    element("p", "No replica is known to have diverged.", "note"),
  ]));
}

async function showHead({ origin }) {
  // A whole bundle would also accept the head of another group.
  const part = policy.forOrigin(origin) ?? policy;
  const checkpoint = await fetchText("log/checkpoint");
  try {
    const { size, signers, replicas } = await verifyCheckpoint({ policy: part, checkpoint });
    setText("head", `${size} entries`);
    setText("signed", `signed by ${signers} of ${replicas}, checked here`, "good");
  } catch (error) {
    if (!(error instanceof NotVerified)) throw error;
    setText("head", "not verified", "bad");
    setText("signed", `${error.message} [${error.code}]`, "bad");
  }
}

async function showEntries(size) {
  const texts = [];
  for (let bundle = Math.ceil(size / BUNDLE_SIZE) - 1; bundle >= 0; bundle -= 1) {
    const width = Math.min(size - bundle * BUNDLE_SIZE, BUNDLE_SIZE);
    const part = width === BUNDLE_SIZE ? "" : `.p/${width}`;
    const response = await fetchOk(`${WELL_KNOWN}/log/tile/entries/${tilePath(bundle)}${part}`);
    texts.unshift(...parseBundle(new Uint8Array(await response.arrayBuffer())));
    if (texts.length >= ENTRIES_SHOWN) break;
  }
  byId("entries").replaceChildren(...texts.slice(-ENTRIES_SHOWN).reverse().map(entryRow));
}

/** Formats a C2SP tile number: groups of three digits, where all but the last start with x. */
function tilePath(number) {
  const digits = String(number);
  const parts = digits.padStart(Math.ceil(digits.length / 3) * 3, "0").match(/.../g);
  return parts.map((part, index) => (index < parts.length - 1 ? `x${part}` : part)).join("/");
}

/** Parses an entry bundle, in which a two-byte length precedes each entry. */
function parseBundle(bytes) {
  const texts = [];
  for (let start = 0; start + 2 <= bytes.length; ) {
    const end = start + 2 + bytes[start] * 256 + bytes[start + 1];
    texts.push(new TextDecoder().decode(bytes.subarray(start + 2, end)));
    start = end;
  }
  return texts;
}

function entryRow(text) {
  const [kind, ...lines] = text.split("\n");
  const facts = new Map(lines.map((line) => line.split(" ")));
  const short = (value) => value?.replace(/^sha-256=:(.{12}).*:$/, "$1\u2026") ?? "";
  const commitment = facts.get("exchange") ?? facts.get("policy") ?? facts.get("replica");
  return element("tr", [
    element("td", facts.get("index") ?? "", "number"),
    element("td", kind.replace(/^quorate-|\/1$/g, "")),
    element("td", moment(facts.get("time"))),
    element("td", short(commitment), "hash"),
    element("td", short(facts.get("state")), "hash"),
  ]);
}

connect(byId("checker"), servedChain);
let shownSize;
for (;;) {
  try {
    shownSize = await refresh(shownSize);
    byId("alarm").hidden = true;
  } catch (error) {
    setText("alarm", `This page is out of date: ${error.message}`);
    byId("alarm").hidden = false;
    shownSize = undefined;
  }
  await new Promise((resolve) => setTimeout(resolve, PERIOD_MS));
}
