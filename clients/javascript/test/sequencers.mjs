// Sequencers with generated keys, so that tests can make any receipt.

import { generateKeyPairSync, sign } from "node:crypto";
import { FLAT, base64, sha256 } from "./members.mjs";
import { ORIGIN, digestOf, exchangeText, seal, signatures } from "./sealed.mjs";

const SALT = Buffer.alloc(16);
const pairs = Array.from({ length: 129 }, () => generateKeyPairSync("ed25519"));
export const KEYS =
  pairs.map((it) => base64(it.publicKey.export({ type: "spki", format: "der" }).subarray(-32)));

/** Lists `count` sequencers, of which the first ones are removed. */
export const rulesWith = (count, removed = 0) => FLAT + KEYS.slice(0, count).map((key, at) =>
  `# quorate-layer2${at < removed ? "-removed" : ""}/1 s${at} ${key}\n`).join("");

/** Returns a response to `GET /` with a soft receipt. With a quorum, it also has a final one. */
export async function withReceipts(headers, signers, quorum) {
  const digest = base64(sha256(SALT, await exchangeText(headers)));
  const root = base64(sha256([0], `quorate-outcome/1\nplace 0\ntime 0\nexchange ${digest}\n`));
  const fields = [["content-digest", await digestOf("tea")]];
  if (signers.length > 0) fields.push(["quorate-soft", softText(signers, root)]);
  if (quorum) fields.push(["quorate-final", `:${base64(await finalText(quorum, root))}:`]);
  return { status: 200, fields, body: Buffer.from("tea") };
}

function softText(signers, root) {
  const text = `${ORIGIN}\nepoch 9\nfirst 0\nnext 1\nchain ${root}\noutcomes ${root}\n` +
    "clock 0\nend 0\nhold 0\nstored synced\n";
  const signed = signers.map((id, at) => {
    const [role, kind] = at === 0 ? ["by", "promise"] : ["with", "seal"];
    const signature = sign(null, Buffer.from(`quorate-${kind}/1\n${text}`), pairs[id].privateKey);
    return `${role}=s${id}, ${kind}=:${base64(signature)}:`;
  });
  return `id="${"0".repeat(32)}", place=0, time=0, salt=:${base64(SALT)}:, path=(), epoch=9, ` +
    `first=0, next=1, chain=:${root}:, clock=0, end=0, hold=0, stored=synced, ${signed.join(", ")}`;
}

async function finalText(quorum, root) {
  const answer = `quorate-batch/1\nresult executed\nfirst 0\ncount 1\noutcomes ${root}\n`;
  const exchange = '"@method";req: POST\n"@authority";req: shop.example\n' +
    '"@path";req: /.well-known/quorate-layer2/batch\n"@status": 200\n' +
    `"content-digest": ${await digestOf(answer)}`;
  const { head, proof, fields } = await seal(exchange, quorum);
  const entry = fields("").slice(0, 5).map(([, value]) => value.split(":")[1] ?? value).join(" ");
  return `quorate-final/1\nplace 0\ntime 0\nsalt ${base64(SALT)}\npath\nentry ${entry}\n` +
    `exchange 5\n${exchange}\nanswer 6\n${answer}\n${proof(await signatures(quorum, head))}`;
}
