# Tests the alerts for sequencers, sites and members' problems: promtool test rules quorate.rules.test.yaml
# A check without `exp_alerts` expects no alert.
rule_files:
  - quorate.rules.yaml
evaluation_interval: 30s
tests:
  - name: a sequencer that is down pages, and a replica does not count as one
    interval: 1m
    input_series:
      - {series: 'up{job="quorate-sequencer",instance="s0"}', values: 1 0x5}
      - {series: 'up{job="quorate-sequencer",instance="s1"}', values: 1x6}
      - {series: 'up{job="quorate",instance="r0"}', values: 0x6}
    alert_rule_test:
      - alertname: QuorateSequencerDown
        eval_time: 1m
      - alertname: QuorateSequencerDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 does not respond: the sequencer is down"

  - name: one replica of four is too few, and two are enough
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s0"}', values: 4x20}
      - {series: 'quorate_layer2_faults_tolerated{job="quorate-sequencer",instance="s0"}', values: 1x20}
      - {series: 'quorate_layer2_replicas_linked{job="quorate-sequencer",instance="s0"}', values: 1 1 1 4x17}
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s1"}', values: 4x20}
      - {series: 'quorate_layer2_faults_tolerated{job="quorate-sequencer",instance="s1"}', values: 1x20}
      - {series: 'quorate_layer2_replicas_linked{job="quorate-sequencer",instance="s1"}', values: 2x20}
    alert_rule_test:
      - alertname: QuorateSequencerIsolated
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 reaches so few replicas that all of them may be faulty"
      - alertname: QuorateSequencerReplicaMissing
        eval_time: 14m
      - alertname: QuorateSequencerReplicaMissing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s1, severity: ticket}
            exp_annotations:
              summary: "s1 cannot reach a replica; its log says why"

  - name: a missing pair is reported by sequencers, and not by a replica without layer 2
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s0"}', values: 4x9}
      - {series: 'quorate_layer2_paired{job="quorate-sequencer",instance="s0"}', values: 0x9}
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s1"}', values: 4x9}
      - {series: 'quorate_layer2_paired{job="quorate-sequencer",instance="s1"}', values: 0 0 1x7}
      - {series: 'quorate_layer2_paired{job="quorate",instance="r0"}', values: 0x9}
    alert_rule_test:
      - alertname: QuorateSequencerUnpaired
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: ticket}
            exp_annotations:
              summary: "s0 is in no pair: the leader has no standby, or nobody leads"

  - name: an old tail and a broken sequencer page
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_oldest_pending_milliseconds{job="quorate-sequencer",instance="s0"}', values: 200 5000x3}
      - {series: 'quorate_layer2_broken{job="quorate-sequencer",instance="s0"}', values: 0x4}
      - {series: 'quorate_layer2_oldest_pending_milliseconds{job="quorate-sequencer",instance="s1"}', values: 3000x4}
      - {series: 'quorate_layer2_broken{job="quorate-sequencer",instance="s1"}', values: 0 1x3}
    alert_rule_test:
      - alertname: QuorateSequencerTailOld
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 has promises that become final late; check the replicas"
      - alertname: QuorateSequencerBroken
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s1, severity: page}
            exp_annotations:
              summary: "s1 has stopped answering: the quorum computed another response"

  - name: new unconfirmed responses page, and old ones or a restart do not
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_unconfirmed_total{job="quorate-sequencer",instance="s0"}', values: 0 0 3x13}
      - {series: 'quorate_layer2_unconfirmed_total{job="quorate-sequencer",instance="s1"}', values: 5 5 0x13}
    alert_rule_test:
      - alertname: QuorateSequencerUnconfirmed
        eval_time: 3m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 gave responses that the replicas did not confirm; check its program"
      - alertname: QuorateSequencerUnconfirmed
        eval_time: 14m

  - name: a missing version has its own alert
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_instance_down{job="quorate-sequencer",instance="s0"}', values: 1x12}
      - {series: 'quorate_layer2_version_missing{job="quorate-sequencer",instance="s0"}', values: 1x12}
      - {series: 'quorate_layer2_instance_down{job="quorate-sequencer",instance="s1"}', values: 1x12}
      - {series: 'quorate_layer2_version_missing{job="quorate-sequencer",instance="s1"}', values: 0x12}
    alert_rule_test:
      - alertname: QuorateSequencerVersionMissing
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 lacks the program's current version; run `quorate deploy` there"
      - alertname: QuorateSequencerInstanceOut
        eval_time: 9m
      - alertname: QuorateSequencerInstanceOut
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s1, severity: ticket}
            exp_annotations:
              summary: "s1 has an instance that is out of step; `quorate status` says why"

  - name: a sequencer needs space for another copy of its data
    interval: 1m
    input_series:
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s0"}', values: 4x9}
      - {series: 'quorate_data_bytes{job="quorate-sequencer",instance="s0"}', values: 5e9x9}
      - {series: 'quorate_disk_free_bytes{job="quorate-sequencer",instance="s0"}', values: 4e9x9}
      - {series: 'quorate_layer2_replicas{job="quorate-sequencer",instance="s1"}', values: 4x9}
      - {series: 'quorate_data_bytes{job="quorate-sequencer",instance="s1"}', values: 1e9x9}
      - {series: 'quorate_disk_free_bytes{job="quorate-sequencer",instance="s1"}', values: 4e9x9}
      - {series: 'quorate_data_bytes{job="quorate",instance="r0"}', values: 5e9x9}
      - {series: 'quorate_disk_free_bytes{job="quorate",instance="r0"}', values: 4e9x9}
    alert_rule_test:
      - alertname: QuorateSequencerDiskLow
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: quorate-sequencer, instance: s0, severity: page}
            exp_annotations:
              summary: "s0 has little space left for its next snapshot"

  - name: a site that stays silent pages, and a short silence does not
    interval: 1m
    input_series:
      - {series: 'quorate_sites_silent{job="quorate",instance="r0"}', values: 0 1x5}
      - {series: 'quorate_sites_silent{job="quorate",instance="r4"}', values: 0 1 0x4}
    alert_rule_test:
      - alertname: QuorateSiteSilent
        eval_time: 1m
      - alertname: QuorateSiteSilent
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: page}
            exp_annotations:
              summary: "r0 reaches too few replicas of a site; `quorate status` names it"

  - name: a proposal that stays open alerts, and a decided one does not
    interval: 1m
    input_series:
      - {series: 'quorate_proposals_open{job="quorate",instance="r0"}', values: 1x70}
      - {series: 'quorate_proposals_open{job="quorate",instance="r1"}', values: 1x30 0x39}
    alert_rule_test:
      - alertname: QuorateProposalOpen
        eval_time: 59m
      - alertname: QuorateProposalOpen
        eval_time: 61m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0 sees a change of members that stays open; `quorate proposals` says why"

  - name: a call that keeps waiting alerts, and a short outage of its receiver does not
    interval: 1m
    input_series:
      - {series: 'quorate_outbox_oldest_seconds{job="quorate",instance="r0",destination="bank"}', values: 0+60x15}
      - {series: 'quorate_outbox_oldest_seconds{job="quorate",instance="r0",destination="mail"}', values: 0+60x8 0x6}
    alert_rule_test:
      - alertname: QuorateCallsWait
        eval_time: 10m
      - alertname: QuorateCallsWait
        eval_time: 13m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, destination: bank, severity: ticket}
            exp_annotations:
              summary: "r0 has a call to bank that has waited 10 minutes; `quorate status` says why"

  - name: checkpoints that keep differing alert, and those that agree again do not
    interval: 1m
    input_series:
      - {series: 'quorate_checkpoints_differ{job="quorate",instance="r0"}', values: 1x8}
      - {series: 'quorate_checkpoints_differ{job="quorate",instance="r1"}', values: 1x2 0x5}
    alert_rule_test:
      - alertname: QuorateCheckpointsDiffer
        eval_time: 4m
      - alertname: QuorateCheckpointsDiffer
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0 has other program files than its peers; see `quorate explain checkpoints-differ`"

  - name: a held checkpoint alerts, and so does an erasure that needs one
    interval: 1m
    input_series:
      - {series: 'quorate_checkpoint_held{job="quorate",instance="r0"}', values: 1x40}
      - {series: 'quorate_checkpoint_held{job="quorate",instance="r1"}', values: 1x2 0x38}
      - {series: 'quorate_erase_needs_checkpoint{job="quorate",instance="r0"}', values: 1x40}
      - {series: 'quorate_erase_needs_checkpoint{job="quorate",instance="r1"}', values: 1x9 0x31}
    alert_rule_test:
      - alertname: QuorateCheckpointHeld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0 holds a checkpoint back, so its log grows; see `quorate explain checkpoint-held`"
      - alertname: QuorateErasureNeedsCheckpoint
        eval_time: 31m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0 will miss an erasure; see `quorate explain erase-needs-checkpoint`"

  - name: changed system files alert at once, and until the next checkpoint
    interval: 1m
    input_series:
      - {series: 'quorate_system_files_changed{job="quorate",instance="r0"}', values: 0 3 3 0 0}
      - {series: 'quorate_system_files_changed{job="quorate",instance="r1"}', values: 0x4}
    alert_rule_test:
      - alertname: QuorateSystemFilesChanged
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0 replayed its program with changed system files; see `quorate explain program-system-changed`"
      - alertname: QuorateSystemFilesChanged
        eval_time: 4m

  - name: a dead program pages, and a replay does not
    interval: 1m
    input_series:
      - {series: 'quorate_problem{job="quorate",instance="r0",code="program-ended"}', values: 1x3}
      - {series: 'quorate_problem{job="quorate",instance="r1",code="instance-not-serving"}', values: 1x3}
    alert_rule_test:
      - alertname: QuorateProgramFails
        eval_time: 2m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, code: program-ended, severity: page}
            exp_annotations:
              summary: "r0: program-ended: the service's instance is not serving"

  - name: a certificate is reported two weeks before its end, and a missing one is not
    interval: 1m
    input_series:
      - {series: 'quorate_certificate_end_seconds{job="quorate",instance="r0"}', values: 1200000x2}
      - {series: 'quorate_certificate_end_seconds{job="quorate",instance="r1"}', values: 1300000x2}
      - {series: 'quorate_certificate_end_seconds{job="quorate",instance="r2"}', values: 0x2}
    alert_rule_test:
      - alertname: QuorateCertificateEnds
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: quorate, instance: r0, severity: ticket}
            exp_annotations:
              summary: "r0: the gateway's certificate has less than 14 days left"
