# An image with only the static binary, which is enough for built-in and external services. It has
# no shell and no CA certificates, so use Dockerfile.programs for `--run`, CometBFT or `https://`
# URLs. Build the binary with `cargo xtask musl`. Then, in this folder:
#
#   cp ../../target/x86_64-unknown-linux-musl/release/quorate .
#   docker build --tag quorate .

FROM scratch
COPY quorate /quorate
ENTRYPOINT ["/quorate"]
