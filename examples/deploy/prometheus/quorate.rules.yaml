# Each alert uses the metrics of a single replica or sequencer, so an organisation can evaluate it
# on its own. prometheus.yml shows how to load this file. `quorate explain NAME` explains the
# metrics. A test checks that the alerts use only metrics that it knows.
groups:
  - name: quorate
    rules:
      - alert: QuorateDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not respond: the replica is down"

      - alert: QuorateNoQuorum
        expr: quorate_links_up + 1 < quorate_quorum or quorate_quorum_missing == 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a quorum: the service has stopped"
          description: "`quorate status` lists the unreachable replicas. `quorate explain no-quorum` says what to do."

      - alert: QuorateNotReady
        expr: quorate_ready == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is not ready to answer requests"
          description: "`quorate status` and /readyz say why."

      - alert: QuorateReplicaMissing
        expr: quorate_links_up + 1 < quorate_replicas
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a replica: the next failure may stop the service"

      - alert: QuorateSiteSilent
        expr: quorate_sites_silent > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} reaches too few replicas of a site; `quorate status` names it"

      - alert: QuorateBehind
        expr: quorate_lag > 100
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not catching up"

      - alert: QuorateViewChanges
        expr: increase(quorate_view_changes_total[15m]) > 6
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} changes views often: primaries fail or are suspected"

      - alert: QuorateEvidence
        expr: quorate_evidence_unacknowledged > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has proof that a replica misbehaved"
          description: "`quorate evidence list` names the replica. `quorate evidence ack` clears this alert, and keeps the proof."

      - alert: QuorateEvidenceUnsaved
        expr: quorate_evidence_unsaved > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot save evidence, which will be lost when the process exits"
          description: "Save it: quorate status --output json URL > evidence.json"

      - alert: QuorateProposalOpen
        expr: quorate_proposals_open > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees a change of members that stays open; `quorate proposals` says why"

      - alert: QuorateForgedMessages
        expr: increase(quorate_messages_forged_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} received messages with invalid signatures: a peer is Byzantine, or a key is used twice"

      - alert: QuorateDiskStuck
        expr: quorate_wal_stuck == 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the disk does not answer, or the disk is full, or read-only"
          description: "`quorate status` says which."

      - alert: QuorateDiskFills
        expr: predict_linear(quorate_disk_free_bytes[6h], 7 * 86400) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} will fill its disk within a week"

      - alert: QuorateLogNotPruned
        expr: quorate_log_pruning_stuck > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps more of its log than `[log]` allows; `quorate status` says why"

      - alert: QuorateInstanceOut
        expr: quorate_has_instance == 1 and quorate_copy_in_step == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the service's instance is not serving"
          description: "It may never have started. `quorate status` says why."

      - alert: QuorateProgramFails
        expr: quorate_problem{code=~"program-.*"} == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.code }}: the service's instance is not serving"

      - alert: QuorateReplayDiffers
        expr: quorate_replay_differs_entry > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: '{{ $labels.instance }} is not serving: its replay differs from the log at entry {{ $value | printf "%.0f" }} ({{ $labels.differs }})'
          description: '`quorate status` has details. Undo the change and restart the replica. If the difference is harmless, a quorum of operators can instead run `quorate accept-difference --config quorate.toml --entry {{ $value | printf "%.0f" }} --differs {{ $labels.differs }}`.'

      - alert: QuorateCheckpointsDiffer
        expr: quorate_checkpoints_differ == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has other program files than its peers; see `quorate explain checkpoints-differ`"

      - alert: QuorateCheckpointHeld
        expr: quorate_checkpoint_held == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} holds a checkpoint back, so its log grows; see `quorate explain checkpoint-held`"

      - alert: QuorateErasureNeedsCheckpoint
        expr: quorate_erase_needs_checkpoint == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} will miss an erasure; see `quorate explain erase-needs-checkpoint`"

      # It does not wait, because the next checkpoint resets the gauge.
      - alert: QuorateSystemFilesChanged
        expr: quorate_system_files_changed > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} replayed its program with changed system files; see `quorate explain program-system-changed`"

      - alert: QuorateForwardsFail
        expr: rate(quorate_forwards_failed_total[2m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: '{{ $labels.instance }} cannot pass requests on to another group'
          description: '`quorate status` names the group and the error.'

      - alert: QuorateCallsWait
        expr: quorate_outbox_oldest_seconds > 600
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a call to {{ $labels.destination }} that has waited 10 minutes; `quorate status` says why"

      - alert: QuorateCometBftDown
        expr: quorate_cometbft_down == 1
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no working CometBFT; `quorate status` says why"

      - alert: QuorateNoSequencer
        expr: quorate_layer2_members > 0 and quorate_layer2_led == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} finds no leading sequencer: layer 2 answers no requests"

      - alert: QuorateLayer2Behind
        expr: quorate_layer2_oldest_pending_seconds > 4
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} sees soft receipts become final late"
          description: "Above 6 s the sequencer accepts no more requests. Check the replicas first."

      - alert: QuorateSequencerAlone
        expr: quorate_layer2_led == 1 and quorate_layer2_paired == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} sees a sequencer without a standby"

      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_seconds > 0 and quorate_certificate_end_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: the gateway's certificate has less than 14 days left"

      - alert: QuorateErasesLater
        expr: quorate_problem{code="erase-deadline-differs"} == 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }}: other members erase requests sooner"

      - alert: QuorateCertificateExpired
        expr: quorate_problem{code="tls-expired"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the gateway's certificate has expired"

      - alert: QuorateClockWrong
        expr: quorate_clock_error_seconds != 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}: the clock is wrong, so this replica does not vote"

      - alert: QuorateTimeAhead
        expr: quorate_agreed_time_ahead_seconds > 60
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a clock that is behind the agreed time"
          description: "Either this clock is wrong, or most clocks were briefly ahead. The agreed time never goes back, so it waits for the clocks."

  # These use a sequencer's own metrics. QuorateDiskFills also applies to a sequencer.
  - name: quorate-sequencer
    rules:
      - alert: QuorateSequencerDown
        expr: up{job="quorate-sequencer"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not respond: the sequencer is down"

      - alert: QuorateSequencerIsolated
        expr: quorate_layer2_replicas_linked <= quorate_layer2_faults_tolerated
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} reaches so few replicas that all of them may be faulty"

      - alert: QuorateSequencerReplicaMissing
        expr: quorate_layer2_replicas_linked < quorate_layer2_replicas
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a replica; its log says why"

      - alert: QuorateSequencerUnpaired
        expr: quorate_layer2_paired == 0 and quorate_layer2_replicas > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is in no pair: the leader has no standby, or nobody leads"

      - alert: QuorateSequencerTailOld
        expr: quorate_layer2_oldest_pending_milliseconds > 4000
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has promises that become final late; check the replicas"

      - alert: QuorateSequencerBroken
        expr: quorate_layer2_broken == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has stopped answering: the quorum computed another response"

      - alert: QuorateSequencerUnconfirmed
        expr: increase(quorate_layer2_unconfirmed_total[10m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} gave responses that the replicas did not confirm; check its program"

      - alert: QuorateSequencerInstanceOut
        expr: quorate_layer2_instance_down == 1 and quorate_layer2_version_missing == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has an instance that is out of step; `quorate status` says why"

      - alert: QuorateSequencerVersionMissing
        expr: quorate_layer2_version_missing == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} lacks the program's current version; run `quorate deploy` there"

      # A sequencer exits when its disk is full, and it writes a new snapshot before it removes one.
      - alert: QuorateSequencerDiskLow
        expr: quorate_disk_free_bytes < quorate_data_bytes + 2^30 and quorate_layer2_replicas > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has little space left for its next snapshot"
