# Alert rules for Prometheus. The job that scrapes a cluster's coordinators must have a name that begins with "pvc".
groups:
  - name: pvc
    rules:
      - alert: PvcFault
        expr: max by (job, fault, subject, severity) (pvc_fault{acknowledged="false"} and on (job, instance) pvc_raft_leader == 1)
        annotations:
          summary: "{{ $labels.subject }} has the fault {{ $labels.fault }}: pvc cluster fault list"
      - alert: PvcIncident
        expr: max by (job, incident, subject) (pvc_incident_start_timestamp_seconds + pvc_incident_duration_seconds) > time() - 900
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} has had an outage within 15 minutes: pvc cluster incidents"
      - alert: PvcNoQuorum
        expr: max by (job) (pvc_quorum) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no quorum: pvc cluster incidents"
      - alert: PvcSilent
        expr: max by (job) (up{job=~"pvc.*"}) == 0 or absent(up{job=~"pvc.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No coordinator answers, or the token has expired
      - alert: PvcLeaderNotScraped
        expr: max by (job) (pvc_raft_leader) == 0 and max by (job) (pvc_quorum) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The leader is not scraped, so no fault raises an alert: pvc cluster leader"
      - alert: PvcCoordinatorDown
        expr: up{job=~"pvc.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: PvcVmDown
        expr: max by (job, vm) (pvc_vm_wanted_running > pvc_vm_running and on (job, instance) pvc_raft_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.vm }} should run, but does not: pvc why vm {{ $labels.vm }}"
      - alert: PvcCredentialExpires
        expr: min by (job, kind) (pvc_credential_expiry_timestamp_seconds{kind="token"}) < time() + 7 * 86400
          or min by (job, kind) (pvc_credential_expiry_timestamp_seconds{kind="certificate"}) < time() + 86400
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} expires soon: pvc {{ $labels.kind }} list"
      - alert: PvcAuditLogFailing
        expr: pvc_audit_log_failing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't write its audit log"
