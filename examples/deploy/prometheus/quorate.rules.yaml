# Each alert uses the metrics of a single replica, so an organisation can evaluate it on its own.
# List this file under `rule_files` in prometheus.yml. docs/reference/metrics.md explains the
# metrics, and a test checks that the alerts use only metrics from that page.
groups:
  - name: quorate
    rules:
      - alert: QuorateDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer: the replica is down"

      - alert: QuorateNoQuorum
        expr: quorate_links_up + 1 < quorate_quorum
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum: the service stands still"
          description: "`quorate status` names whom it does not reach; `quorate explain no-quorum` says what to do."

      - alert: QuorateNotReady
        expr: quorate_ready == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} would not answer requests"
          description: "`quorate status` and /readyz say why."

      - alert: QuorateReplicaMissing
        expr: quorate_links_up + 1 < quorate_replicas
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} misses a replica: the next failure may stop the service"

      - alert: QuorateBehind
        expr: quorate_lag > 100
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} does not catch up"

      - alert: QuorateViewChanges
        expr: increase(quorate_view_changes_total[15m]) > 6
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees primaries fail, or suspects them, again and again"

      - alert: QuorateEvidence
        expr: quorate_evidence_unacknowledged > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} holds proof that a replica did wrong"
          description: "`quorate evidence list` names it; `quorate evidence ack` ends this alert, and the proof stays on record."

      - alert: QuorateEvidenceUnsaved
        expr: quorate_evidence_unsaved > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot write evidence down: it is lost when the process ends"
          description: "Save it: quorate status --output json URL > evidence.json"

      - alert: QuorateForgedMessages
        expr: increase(quorate_messages_forged_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} got messages with wrong signatures: somebody lies, or a key is used twice"

      - alert: QuorateDiskStuck
        expr: quorate_wal_stuck == 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} can write nothing: its disk is full, or read-only"

      - alert: QuorateDiskFills
        expr: predict_linear(quorate_disk_free_bytes[6h], 7 * 86400) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} fills its disk within a week"

      - alert: QuorateLogNotPruned
        expr: quorate_log_pruning_stuck > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps more of its log than `[log]` says; `quorate status` tells why"

      - alert: QuorateInstanceOut
        expr: quorate_has_instance == 1 and quorate_copy_in_step == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has an instance of the service that is out of step"
          description: "It may never have started. `quorate status` says why."

      - alert: QuorateReplayDiffers
        expr: quorate_replay_differs_entry > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: '{{ $labels.instance }} does not serve: its replay differs from the log at entry {{ $value | printf "%.0f" }} ({{ $labels.differs }})'
          description: '`quorate status` says more. Undo what changed and restart the replica; or, if the difference is harmless, a quorum of operators runs `quorate accept-difference --config quorate.toml --entry {{ $value | printf "%.0f" }} --differs {{ $labels.differs }}`.'

      - alert: QuorateCometBftDown
        expr: quorate_cometbft_down == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no CometBFT that works; `quorate status` tells why"

      - alert: QuorateNoSequencer
        expr: quorate_layer2_members > 0 and quorate_layer2_led == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} finds no sequencer that leads: layer 2 answers nobody"

      - alert: QuorateLayer2Behind
        expr: quorate_layer2_oldest_pending_seconds > 4
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} sees soft answers that become final late"
          description: "Above 6 s the sequencer takes no more requests. Look at the replicas first."

      - alert: QuorateSequencerAlone
        expr: quorate_layer2_led == 1 and quorate_layer2_paired == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees a sequencer without a standby"

      - alert: QuorateTimeAhead
        expr: quorate_agreed_time_ahead_seconds > 60
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a clock behind the time that the replicas agreed on"
          description: "Either this clock is wrong, or most clocks were ahead for a moment: agreed time never goes back, and waits."
