# promtool test rules alerts-test.yml
rule_files: [alerts.yml]
tests:
  - name: only the leader's states count
    interval: 1m
    input_series:
      - {series: 'up{job="pvc", instance="a"}', values: 1x10}
      - {series: 'up{job="pvc", instance="b"}', values: 1x10}
      - {series: 'pvc_raft_leader{job="pvc", instance="a"}', values: 1x10}
      - {series: 'pvc_raft_leader{job="pvc", instance="b"}', values: 0x10}
      - {series: 'pvc_quorum{job="pvc", instance="a"}', values: 1x10}
      - {series: 'pvc_quorum{job="pvc", instance="b"}', values: 0x10}
      - {series: 'pvc_fault{job="pvc", instance="a", fault="clock.hv1", subject="node/hv1", severity="warning", acknowledged="false"}', values: 1x10}
      - {series: 'pvc_fault{job="pvc", instance="a", fault="known", acknowledged="true"}', values: 1x10}
      - {series: 'pvc_fault{job="pvc", instance="b", fault="stale", acknowledged="false"}', values: 1x10}
      - {series: 'pvc_vm_wanted_running{job="pvc", instance="a", vm="web1"}', values: 1x10}
      - {series: 'pvc_vm_running{job="pvc", instance="a", vm="web1"}', values: 1 1 0x8}
      - {series: 'pvc_vm_wanted_running{job="pvc", instance="a", vm="off"}', values: 0x10}
      - {series: 'pvc_vm_running{job="pvc", instance="a", vm="off"}', values: 0x10}
      - {series: 'pvc_credential_expiry_timestamp_seconds{job="pvc", instance="a", kind="token"}', values: 200000x10}
      - {series: 'pvc_credential_expiry_timestamp_seconds{job="pvc", instance="a", kind="certificate"}', values: 200000x10}
    promql_expr_test:
      - expr: count by (alertname, fault, vm, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="PvcFault", fault="clock.hv1"}', value: 1}
          - {labels: '{alertname="PvcVmDown", vm="web1"}', value: 1}
          - {labels: '{alertname="PvcCredentialExpires", kind="token"}', value: 1}
    alert_rule_test:
      - {eval_time: 3m, alertname: PvcVmDown}
  - name: the quorum is lost, then the last coordinator
    interval: 1m
    input_series:
      - {series: 'up{job="pvc", instance="a"}', values: 1x9 0x20}
      - {series: 'up{job="pvc", instance="b"}', values: 0x30}
      - {series: 'pvc_quorum{job="pvc", instance="a"}', values: 0x9 stale}
      - {series: 'pvc_audit_log_failing{job="pvc", instance="a"}', values: 1x9 stale}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="PvcNoQuorum"}', value: 1}
          - {labels: '{alertname="PvcCoordinatorDown"}', value: 1}
          - {labels: '{alertname="PvcAuditLogFailing"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="PvcSilent"}', value: 1}
          - {labels: '{alertname="PvcCoordinatorDown"}', value: 1}
  - name: an outage between two scrapes
    interval: 1m
    input_series:
      - {series: 'pvc_incident_start_timestamp_seconds{job="pvc", instance="a", incident="1", subject="node/hv2"}', values: 10x30}
      - {series: 'pvc_incident_duration_seconds{job="pvc", instance="a", incident="1", subject="node/hv2"}', values: 8x30}
    alert_rule_test:
      - eval_time: 1m
        alertname: PvcIncident
        exp_alerts:
          - exp_labels: {job: pvc, incident: "1", subject: node/hv2, severity: warning}
            exp_annotations: {summary: "node/hv2 has had an outage within 15 minutes: pvc cluster incidents"}
      - {eval_time: 20m, alertname: PvcIncident}
  - name: a coordinator that is not scraped has become the leader
    interval: 1m
    input_series:
      - {series: 'up{job="pvc", instance="a"}', values: 1x20}
      - {series: 'pvc_quorum{job="pvc", instance="a"}', values: 1x20}
      - {series: 'pvc_raft_leader{job="pvc", instance="a"}', values: 1 0 1 1 1 0x15}
    alert_rule_test:
      - {eval_time: 4m, alertname: PvcLeaderNotScraped}
      - eval_time: 8m
        alertname: PvcLeaderNotScraped
        exp_alerts:
          - exp_labels: {job: pvc, severity: critical}
            exp_annotations: {summary: "The leader is not scraped, so no fault raises an alert: pvc cluster leader"}
