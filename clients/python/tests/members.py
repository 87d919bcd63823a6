"""Members with known keys, so that tests can end an epoch in any way."""

import struct
from base64 import b64encode

from quorate_client.verifier import digest, sha256
from quorum import ORIGIN, TIME_MS, line, new_key, prove, public, tree_with, vkey

FLAT = b"group all 3 r0 r1 r2 r3\nquorum all\n"
TENANTS = b"# quorate-rules/2\n# quorate-tenant/1 header x-shop\n"
SITES = (
    b"# quorate-sites/1 3\ngroup a 2 r0 r1\ngroup b 2 r2 r3\ngroup c 2 r4 r5\n"
    b"group sites any a b c\nquorum sites\n"
)


class Members:
    """The members of one epoch. `seed` selects their keys, and `chain` leads to their policy."""

    def __init__(self, seed, rules=FLAT, epoch=0, origin=ORIGIN, count=6):
        self.origin = origin
        self.epoch, self.log = epoch, new_key(10 * seed + 9)
        self.keys = [new_key(10 * seed + it) for it in range(count)]
        self.labels = [vkey(b"r%d" % at, 4, public(it)) for at, it in enumerate(self.keys)]
        self.text = b"log %s\n" % vkey(origin, 1, public(self.log))[1]
        self.text += b"".join(b"witness r%d %s\n" % (n, it[1]) for n, it in enumerate(self.labels))
        self.text += rules if origin == ORIGIN else rules + TENANTS
        self.chain = b"quorate-policies/1\npolicy %s\n" % b64encode(self.text)

    def end(
        self, seed, kind=b"next", signers=(0, 1, 2), by=None, index=None, rules=FLAT, time=TIME_MS
    ):
        """Returns the next members. The epoch's last entry has this `index` and `time`."""
        after = self.successor(seed, kind, rules, self.origin)
        signing, index = by or (after if kind == b"recover" else self), index or 1 << self.epoch
        self.appoint([after], kind, signing.certify(after.text, self.epoch, index, time, signers))
        return after

    def split(self, seeds, index, rules=FLAT, time=TIME_MS):
        """Returns both halves of a policy without groups."""
        halves = [
            self.successor(seed, b"split", rules, self.origin + b"/g%d" % bit)
            for bit, seed in enumerate(seeds)
        ]
        named = b"quorate-split/1" + b"".join(sha256(it.text) for it in halves)
        self.appoint(halves, b"split", self.certify(named, self.epoch, index, time))
        return halves

    def successor(self, seed, kind, rules, origin):
        stated = self.epoch + 1, kind, b64encode(sha256(self.text)), b64encode(sha256(b"a"))
        rules += b"# quorate-membership/1 %d %s %s %s\n" % stated
        return Members(seed, rules, self.epoch + 1, origin, len(self.keys))

    def certify(self, named, epoch, index, time, signers=(0, 1, 2)):
        """Returns an end certificate whose last entry has the digest of `named`."""
        record = struct.pack("<4Q64x", 1, index + 1, epoch, time)
        record += sha256(b"quorate-engine-state/1" + sha256(self.text))
        entry = b"quorate-policy/1\nindex %d\nepoch %d\ntime %d\n" % (index, epoch, time)
        entry += b"state %s\npolicy %s\n" % (digest(record), digest(named))
        root, path = tree_with(entry, index, index + 1)
        message = b"cosignature/v1\ntime %d\n" % (time // 1000)
        message += b"%s\n%d\n%s\n" % (self.origin, index + 1, b64encode(root))
        wire = struct.pack("<Q32sI", index + 1, root, len(signers))
        wire += b"".join(struct.pack("<H", it) + self.keys[it].sign(message) for it in signers)
        wire += struct.pack("<I", len(entry)) + entry
        return wire + struct.pack("<I", len(path)) + b"".join(path) + record

    def appoint(self, successors, kind, certificate):
        proof = b"end %s %s\ncertificate %s\n" % (kind, self.origin, b64encode(certificate))
        proof += b"".join(b"policy %s\nconfig YQ==\n" % b64encode(it.text) for it in successors)
        for successor in successors:
            successor.chain = self.chain + proof

    def prove(self, request, index=64, epoch=None, **options):
        def cosign(signatures):
            signed = enumerate(zip(self.labels, signatures))
            return b"".join(line(b"r%d" % at, key[0] + bytes(8) + it) for at, (key, it) in signed)

        return prove(
            request, cosign=cosign, log=self.log, witnesses=self.keys, index=index,
            epoch=self.epoch if epoch is None else epoch, origin=self.origin, **options,
        )
