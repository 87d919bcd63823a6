# Allows namespaces in the replicas of compose.yaml, so that a program can have the default
# mechanisms. Build the image from Dockerfile.programs.
#
#   docker compose --file compose.yaml --file compose.namespaces.yaml up --detach
#
# This removes Docker's own filters: its seccomp and AppArmor profiles, and its masks in /proc and
# /sys. The replicas still run as user 1000 without capabilities, and the program has its sandbox.
# Its network needs the writable /proc/sys/net that this gives, and the host's modules veth and bridge.

services:
  r0: &namespaces
    security_opt:
      - seccomp=unconfined
      - apparmor=unconfined
      - systempaths=unconfined
  r1: *namespaces
  r2: *namespaces
  r3: *namespaces
