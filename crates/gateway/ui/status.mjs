// Turns the status of a replica or a sequencer into text.

/** Returns whether a replica signed something wrong. A differing instance does not prove that. */
export const isByzantine = ({ evidence }) => !evidence?.copy;

/**
 * Separates the replicas that diverged from those whose instance gave no response, as
 * `quorate status` does. Returns { diverged, silent }, where `silent` has one line per instance.
 */
export function splitDivergent({ divergent, peers }) {
  const isSilent = ({ evidence }) => evidence?.copy === "silent";
  const silent = divergent.filter(isSilent).map(({ id, evidence }) => {
    const isDown = peers.some((peer) => peer.id === id && !peer.connected);
    const cause = isDown ? "the link to that replica is down" : "that replica's status says why";
    return `r${id} ${describeEvidence(evidence)}; ${cause}`;
  });
  return { diverged: divergent.filter((one) => !isSilent(one)), silent };
}

/** Describes the evidence against a replica. The text follows the replica's name. */
export function describeEvidence(evidence) {
  if (evidence?.copy === "silent") return "has a service instance that gave no response";
  if (evidence?.copy) return "has a service instance that responded differently";
  return `diverged: ${evidence?.charge ?? "see the evidence"}`;
}

/**
 * Describes a replica's service instance as { text, kind }, from its last outcome report and, for
 * the local replica, its state. Returns undefined if the service runs inside the replicas.
 */
export function describeInstance(id, { replica, copy, divergent, reports: lastReports = [] }) {
  if (!copy) return undefined;
  const ownState = id === replica ? copy.standing : undefined;
  const findings = divergent.filter((one) => one.id === id && !isByzantine(one));
  const reports = findings.map(({ evidence }) => {
    const outcome = evidence.copy === "silent" ? "gave no response" : "responded differently";
    return `${outcome} in slot ${evidence.slot}`;
  });
  const last = lastReports.find((one) => one.id === id);
  const outcome = reports.length > 0 ? reports.join(", ") : last && "agreed";
  const seen = outcome ? [last ? `${outcome} ${duration(last.seconds)} ago` : outcome] : [];
  const text = [...(ownState ? [ownState.replace("-", " ")] : []), ...seen].join(", ");
  if (ownState === "restoring") return { text, kind: "warn" };
  if (reports.length > 0 || (ownState && ownState !== "in-step")) return { text, kind: "bad" };
  // Only a request shows how a peer's instance responds, and an idle one may be dead.
  if (!text) return { text: "no request since this replica started", kind: "" };
  return { text, kind: ownState || last.seconds < 60 ? "good" : "" };
}

function duration(seconds) {
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

/** Says what this member rehearses. It is empty if there is nothing. */
export const describeRehearsal = ({ rehearsal }) => (rehearsal
  ? `This member has tried ${rehearsal.of} on a copy of the data for ` +
    `${duration(rehearsal.seconds)}.`
  : "");

/** Describes each problem of the member in one line, with the words of `quorate status`. */
export const describeProblems = ({ problems = [] }) =>
  problems.map(({ code, reason }) => `${reason} (quorate explain ${code})`);

/** Names the program's version, its last checkpoint and the erasure's deadline, if there are any. */
export function describeProgram({ copy, log }) {
  const { last_checkpoint: last } = copy?.rules ?? {};
  return [
    ...(copy?.version ? [`program ${copy.version.slice(0, 12)}`] : []),
    ...(last === undefined ? [] : [`last checkpoint before entry ${last}`]),
    ...(log?.erase_after_days ? [`requests are erased after ${log.erase_after_days} days`] : []),
  ];
}

/** Says whether the replica is ready, as { figure, note, kind }. */
export function describeReadiness({ ready, reason, reason_code: code, problems = [] }) {
  if (!ready) {
    const note = `${reason ?? "no reason given"}${code ? ` (quorate explain ${code})` : ""}`;
    return { figure: "not ready", note, kind: "warn" };
  }
  if (problems.length === 0) {
    return { figure: "ready", note: "this replica can answer requests", kind: "good" };
  }
  return { figure: "has a problem", note: "it is ready to order requests, but see above", kind: "bad" };
}

/** Describes a replica's lane. The list is empty if the engine has no lanes. */
export function describeLane(id, { lanes = [] }) {
  return lanes.filter(({ owner }) => owner === id).map(({ leader, probation }) => {
    if (leader === null) return "its lane is changing view";
    if (leader !== id) return `r${leader} leads its lane`;
    return probation > 0 ? "leads its lane, on probation" : "leads its lane";
  });
}

/** Returns the name of a replica's site, or undefined if the engine has no sites. */
export const siteOf = (id, { sites = [] }) => sites.find((it) => it.replicas.includes(id))?.name;

/** Names the primary and, if there are sites, the one that leads. */
export function describePrimary(status) {
  const site = siteOf(status.primary, status);
  return `the primary is r${status.primary}${site === undefined ? "" : `, site ${site} leads`}`;
}

/** Describes each site as { name, roles, link, kind, representatives, entries }. */
export function describeSites({ replica, primary, sites = [] }) {
  return sites.map(({ name, replicas, representatives, entries, silent_ms: silentMs }) => {
    const isSilent = typeof silentMs === "number";
    const roles = [
      ...(replicas.includes(replica) ? ["this site"] : []),
      ...(replicas.includes(primary) ? ["leads"] : []),
    ];
    const [here, there] = representatives ?? [];
    return {
      name,
      roles: roles.join(", "),
      link: isSilent ? `silent for ${Math.floor(silentMs / 1000)} s` : "up",
      kind: isSilent ? "bad" : "good",
      representatives: representatives && !isSilent ? `r${here} here, r${there} there` : "",
      entries: String(entries ?? ""),
    };
  });
}

/** Says how many replicas order a request and prove a response. It is empty without sites. */
export function describeSiteQuorums({ sites = [] }) {
  if (sites.length === 0) return "";
  const size = sites[0].replicas.length;
  const faults = Math.floor((size - 1) / 3);
  const quorum = Math.floor((size + faults) / 2) + 1;
  const majority = Math.floor(sites.length / 2) + 1;
  return `Ordering needs ${quorum} replicas in each of ${majority} sites. A proof needs ` +
    `${quorum} of one site. At most ${faults} of each site's ${size} replicas may be faulty.`;
}

/** Describes each group as { name, tenants, gateways }. The list is empty without groups. */
export function describeGroups({ group, groups = [] }) {
  return groups.map(({ name, gateways, forwarding_error: error }) => ({
    name: name === group ? `${name} (this group)` : name,
    // Each binary digit in a group's name halves its shard.
    tenants: name === "order" ? "none" : name === "g" ? "all" : `1/${2 ** (name.length - 1)}`,
    gateways: gateways.join(", ") + (error ? `; forwarding fails (${error})` : ""),
  }));
}

/** Another member's text must not add or reorder lines. */
const printable = (text) => text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, " ");

const listReplicas = (ids) => ids.map((id) => `r${id}`).join(", ") || "nobody";

/** Names a replica, and its organisation if that is known. */
export const describeMember = (id, name) => (name ? `r${id} (${printable(name)})` : `r${id}`);

/** Names the members who have not voted, in one line. */
function missingVoters(voters, { replica, name, peers = [] }) {
  const members = [...peers, ...(replica === undefined ? [] : [{ id: replica, name }])];
  const missing = members.filter(({ id }) => !voters.includes(id)).sort((a, b) => a.id - b.id);
  const names = missing.map((member) => describeMember(member.id, member.name));
  return names.length > 0 ? [`missing:   ${names.join(", ")}`] : [];
}

/** Describes the open vote on a checkpoint in lines, if there is one. */
export function describeCheckpointVotes(status) {
  const { accepted, needed } = status.checkpoint_votes ?? {};
  if (!accepted) return [];
  const voted = `accepted:  ${listReplicas(accepted)} (${needed} are needed)`;
  return [[voted, ...missingVoters(accepted, status)]];
}

/** Describes an open change of members in lines, as `quorate proposals` does. */
export function describeProposal(open, status = {}) {
  const { proposal, changes, warnings = [], accepted, needed, ready, waiting, reason } = open;
  const unknown = accepted.length < needed ? "too few have accepted" : "ask that replica";
  return [
    `proposal ${proposal}`,
    ...(changes.length === 0 && reason ? [reason] : changes),
    ...warnings.map((warning) => `warning: ${warning}`),
    `accepted:  ${listReplicas(accepted)} (${needed} are needed)`,
    ...missingVoters(accepted, status),
    `ready:     ${listReplicas(ready)}`,
    ...waiting.map((member) =>
      `not ready: ${describeMember(member.replica, member.name)}: ${member.reason ?? unknown}`),
  ].map(printable);
}

/** Describes, in lines, each version of the program that waits for more operators. */
export function describeWaitingVersions(status) {
  const { deployment, commands = {} } = status;
  const { accepted = [], needed, needed_sites: sites } = deployment ?? {};
  const bySite = sites ? `: ${Math.floor(needed / sites)} in each of ${sites} sites` : "";
  const versions = [...new Set(accepted.map(({ version }) => version))].sort();
  return versions.map((version) => {
    const ids = accepted.filter((it) => it.version === version).map(({ replica }) => replica);
    return [
      version ? `version ${version}` : "a version",
      ...(commands[version] ? [`command:   ${commands[version]}`] : []),
      `accepted:  ${listReplicas(ids)} (${needed} are needed${bySite})`,
      ...missingVoters(ids, status),
    ].map(printable);
  });
}

/** Describes the leader of layer 2 and both layers' progress as { sequencer, heights, kind }. */
export function describeLayer2({ leader, epoch, paired, soft, final, members, ...unposted }) {
  const others = members.filter(({ name }) => name !== leader);
  const roles = others.map(({ name, role }) => `, ${name} ${role ?? "does not respond"}`).join("");
  const alone = paired ? "" : " without a standby";
  const backlog = `${unposted.unposted_bytes} bytes pending for ${unposted.oldest_pending_ms} ms`;
  return {
    sequencer: leader ? `${leader} leads in term ${epoch}${alone}${roles}` : `no leader${roles}`,
    heights: `soft height ${soft}, final height ${final}${soft > final ? `; ${backlog}` : ""}`,
    kind: leader ? (paired ? "good" : "warn") : "bad",
  };
}

/**
 * Describes a sequencer's own status as a list of { title, figure, note, kind }. The
 * status names the leader by its position among `names`, which are the policy's sequencers.
 */
export function describeSequencer(status, names) {
  const { role, epoch, leader, paired, soft, final, difference } = status;
  const isBroken = role.startsWith("broken") || difference !== undefined;
  const [figure, why] = role.split(": ");
  const isHealthy = paired && ["leading", "standby"].includes(role);
  const pairing = paired ? "both sequencers sign responses" : "no standby signs responses";
  const backlog = `${status.unposted_bytes} bytes pending for ${status.oldest_pending_ms} ms`;
  const leads = leader === null ? "no leader" : `${names[leader] ?? `sequencer ${leader}`} leads`;
  return [
    {
      title: "This sequencer", figure, note: difference?.reason ?? why ?? pairing,
      kind: isBroken ? "bad" : isHealthy ? "good" : "warn",
    },
    { title: "Term", figure: String(epoch), note: leads, kind: leader === null ? "bad" : "" },
    { title: "Soft height", figure: String(soft), note: "requests that are promised", kind: "" },
    {
      title: "Final height", figure: String(final), kind: "",
      note: soft > final ? backlog : "a quorum has executed every request",
    },
  ];
}
