# Alert rules for Prometheus, which reads the metrics of each node (admin.metrics).
groups:
  - name: sttcp
    rules:
      - alert: SttcpDown
        expr: up{job="sttcp"} == 0
        for: 1m
        annotations: {summary: "The daemon of {{ $labels.instance }} does not run, or its metrics' port was taken when it started."}
      - alert: SttcpUnprotected
        expr: sttcp_service_protected == 0
        for: 1m
        annotations: {summary: "Service {{ $labels.service }} would not survive the loss of a server: sttcp status says why."}
      - alert: SttcpDuplicateWrites
        expr: sttcp_findings{kind="duplicate_writes"} > 0
        for: 1m
        annotations: {summary: "Both servers of service {{ $labels.service }} execute every write: sttcp status says what to do."}
      - alert: SttcpServerOut
        expr: sttcp_server_state{state=~"stale|down"}
        for: 1m
        annotations: {summary: "Server {{ $labels.server }} of service {{ $labels.service }} is {{ $labels.state }}."}
      - alert: SttcpResyncFails
        expr: sttcp_service_resync_failures >= 3 or on (instance, service) sttcp_service_resync_state{state=~"failed|stopped"}
        for: 5m
        annotations: {summary: "The unit sttcp-resync@{{ $labels.service }} on {{ $labels.instance }} keeps failing, or has stopped: see its log."}
      # The last condition keeps a few errors of a quiet service from raising the alert.
      - alert: SttcpServerErrors
        expr: >-
          sum by (service, server) (rate(sttcp_server_http_responses_total{code="5xx"}[5m]))
          / sum by (service, server) (rate(sttcp_server_http_responses_total[5m])) > 0.05
          and sum by (service, server) (increase(sttcp_server_http_responses_total{code="5xx"}[5m])) > 5
        for: 5m
        annotations: {summary: "Server {{ $labels.server }} of service {{ $labels.service }} answers more than 5 % of its requests with 5xx."}
      - alert: SttcpNoGateway
        expr: max by (virtual_ip) (sttcp_virtual_ip_active) == 0
        annotations: {summary: "No gateway serves virtual IP {{ $labels.virtual_ip }}."}
      - alert: SttcpNoStandby
        expr: sttcp_virtual_ip_active == 1 and sttcp_virtual_ip_standbys == 0 and on (instance) sttcp_node_alive
        for: 1m
        annotations: {summary: "Connections to {{ $labels.virtual_ip }} would not survive the loss of {{ $labels.instance }}."}
      - alert: SttcpNotifyFails
        expr: sttcp_virtual_ip_notified == 0
        for: 1m
        annotations: {summary: "The notify command of {{ $labels.virtual_ip }} on {{ $labels.instance }} does not succeed: see sttcp events."}
      - alert: SttcpNodeDead
        expr: sttcp_node_alive == 0
        for: 5m
        annotations: {summary: "Node {{ $labels.node }} is dead. The cluster may not survive the loss of another one."}
      - alert: SttcpConfigurationsDiffer
        expr: sttcp_node_config_matches == 0
        for: 10m
        annotations: {summary: "{{ $labels.node }} has another configuration than {{ $labels.instance }}."}
      - alert: SttcpCertificateExpires
        expr: sttcp_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        annotations: {summary: "The certificate {{ $labels.key }} of service {{ $labels.service }} expires: renew it, and reload {{ $labels.instance }}."}
      - alert: SttcpWorkerFails
        expr: increase(sttcp_worker_restarts_total[10m]) > 0
        annotations: {summary: "The worker for TLS and SSH on {{ $labels.instance }} has failed with its connections: see sttcp events."}
      - alert: SttcpPanic
        expr: increase(sttcp_panics_total[10m]) > 0
        annotations: {summary: "A defect has caused a panic on {{ $labels.instance }}: see sttcp events, and report it."}
