// What a replica's status says of replicas and of their copies of the service, in words.

/** Whether it signed something wrong. A copy of the service that stands apart proves no lie. */
export const isByzantine = ({ evidence }) => !evidence?.copy;

/** What is held against a replica, behind its name. */
export function describeEvidence(evidence) {
  if (evidence?.copy === "silent") return "has a copy of the service that gave no answer";
  if (evidence?.copy) return "has a copy of the service that answered otherwise";
  return `diverged: ${evidence?.charge ?? "see the evidence"}`;
}

/**
 * How a replica's copy does, { text, kind }: that of the replica asked as it knows itself, others by
 * what they reported last. Undefined where the service runs inside the replicas.
 */
export function describeInstance(id, { replica, copy, divergent }) {
  if (!copy) return undefined;
  const ownState = id === replica ? copy.standing : undefined;
  const findings = divergent.filter((one) => one.id === id && !isByzantine(one));
  const reports = findings.map(({ evidence }) => {
    const outcome = evidence.copy === "silent" ? "gave no answer" : "answered otherwise";
    return `${outcome} in slot ${evidence.slot}`;
  });
  const text = [...(ownState ? [ownState.replace("-", " ")] : []), ...reports].join(", ");
  if (ownState === "restoring") return { text, kind: "warn" };
  const isHealthy = reports.length === 0 && (ownState ?? "in-step") === "in-step";
  return { text: text || "agrees", kind: isHealthy ? "good" : "bad" };
}

/** What is said of a replica's lane: nothing where the engine has none. */
export function describeLane(id, { lanes = [] }) {
  return lanes.filter(({ owner }) => owner === id).map(({ leader, probation }) => {
    if (leader === null) return "its lane changes its view";
    if (leader !== id) return `r${leader} leads its lane`;
    return probation > 0 ? "leads its lane, on probation" : "leads its lane";
  });
}

/** Who leads layer 2, and how far both layers are, { sequencer, heights, kind }. */
export function describeLayer2({ leader, epoch, paired, soft, final, members, ...unposted }) {
  const others = members.filter(({ name }) => name !== leader);
  const roles = others.map(({ name, role }) => `, ${name} ${role ?? "does not answer"}`).join("");
  const alone = paired ? "" : ", alone";
  const backlog = `${unposted.unposted_bytes} bytes wait for ${unposted.oldest_pending_ms} ms`;
  return {
    sequencer: leader ? `${leader} leads in epoch ${epoch}${alone}${roles}` : `nobody leads${roles}`,
    heights: `soft height ${soft}, final height ${final}${soft > final ? `; ${backlog}` : ""}`,
    kind: leader ? (paired ? "good" : "warn") : "bad",
  };
}
