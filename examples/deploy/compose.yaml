# A trial cluster of four organisations on one machine. Each has a folder with its own keys, and its
# own network for its clients. Replicas reach each other only on the network `between`.
#
#   quorate init --replicas 4 --dir cluster --name shop.localhost --host r0 --host r1 --host r2 --host r3
#   docker compose up --detach
#   docker compose run --rm client curl -X PUT -d hello http://r0:7400/kv/greeting
#
# The gateways use plain HTTP (--insecure-http), because only this machine and its internal networks
# can reach them. On separate machines they need a certificate (`[tls]` in quorate.toml).
#
# Build the image as the Dockerfile says. User 1000 must be able to read and write the folders.
# A gateway accepts only its own host names. So clients outside the container `client` need an alias
# in each quorate.toml, or a reverse proxy that sends one of those names.
#
# `quorate audit --config` runs a program in /tmp, which therefore allows `exec`. For a program's
# default mechanisms, add compose.namespaces.yaml.

name: quorate

services:
  r0:
    image: quorate
    command: ["start", "--config", "/replica/quorate.toml", "--insecure-http"]
    user: "1000:1000"
    volumes:
      - ./cluster/r0:/replica
    networks:
      - org-a
      - between
    ports:
      - "127.0.0.1:7400:7400"
    restart: always
    stop_grace_period: 20s
    read_only: true
    tmpfs:
      - /tmp:exec,mode=1777
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    ulimits:
      nofile: 16384
    healthcheck:
      test: ["CMD", "/quorate", "status", "--check", "http://127.0.0.1:7500"]
      interval: 10s
      timeout: 5s
      start_period: 30s

  r1:
    image: quorate
    command: ["start", "--config", "/replica/quorate.toml", "--insecure-http"]
    user: "1000:1000"
    volumes:
      - ./cluster/r1:/replica
    networks:
      - org-b
      - between
    ports:
      - "127.0.0.1:7401:7401"
    restart: always
    stop_grace_period: 20s
    read_only: true
    tmpfs:
      - /tmp:exec,mode=1777
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    ulimits:
      nofile: 16384
    healthcheck:
      test: ["CMD", "/quorate", "status", "--check", "http://127.0.0.1:7501"]
      interval: 10s
      timeout: 5s
      start_period: 30s

  r2:
    image: quorate
    command: ["start", "--config", "/replica/quorate.toml", "--insecure-http"]
    user: "1000:1000"
    volumes:
      - ./cluster/r2:/replica
    networks:
      - org-c
      - between
    ports:
      - "127.0.0.1:7402:7402"
    restart: always
    stop_grace_period: 20s
    read_only: true
    tmpfs:
      - /tmp:exec,mode=1777
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    ulimits:
      nofile: 16384
    healthcheck:
      test: ["CMD", "/quorate", "status", "--check", "http://127.0.0.1:7502"]
      interval: 10s
      timeout: 5s
      start_period: 30s

  r3:
    image: quorate
    command: ["start", "--config", "/replica/quorate.toml", "--insecure-http"]
    user: "1000:1000"
    volumes:
      - ./cluster/r3:/replica
    networks:
      - org-d
      - between
    ports:
      - "127.0.0.1:7403:7403"
    restart: always
    stop_grace_period: 20s
    read_only: true
    tmpfs:
      - /tmp:exec,mode=1777
    cap_drop:
      - ALL
    security_opt:
      - no-new-privileges:true
    ulimits:
      nofile: 16384
    healthcheck:
      test: ["CMD", "/quorate", "status", "--check", "http://127.0.0.1:7503"]
      interval: 10s
      timeout: 5s
      start_period: 30s

  # A client of the service. It trusts only the policy.
  client:
    image: quorate
    profiles:
      - client
    user: "1000:1000"
    environment:
      QUORATE_POLICY: /policy.txt
    volumes:
      - ./cluster/policy.txt:/policy.txt:ro
    networks:
      - org-a
    read_only: true

networks:
  org-a: {}
  org-b: {}
  org-c: {}
  org-d: {}
  # This network connects only the replicas, and has no route to the outside.
  between:
    internal: true
