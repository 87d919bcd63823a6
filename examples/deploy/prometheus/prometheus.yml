# Scrapes a replica and a sequencer on this machine. Remove the job that you do not need. Operations
# listeners are open only to the loopback, so run Prometheus or its agent beside each process.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - quorate.rules.yaml

# The alerts QuorateDown and QuorateSequencerDown depend on these job names.
scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["127.0.0.1:7500"]

  # This sequencer was created with `--port 7404`. On a machine of its own, it has port 7500.
  - job_name: quorate-sequencer
    static_configs:
      - targets: ["127.0.0.1:7504"]
