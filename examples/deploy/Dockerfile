# The static binary and nothing else: enough for built-in services and for instances that run
# elsewhere. It has no shell and no certificate authorities; for `--run`, CometBFT or `https://` URLs
# see Dockerfile.programs. `cargo xtask musl` builds the binary; then, in this folder:
#
#   cp ../../target/x86_64-unknown-linux-musl/dist/quorate .
#   docker build --tag quorate .

FROM scratch
COPY quorate /quorate
ENTRYPOINT ["/quorate"]
