# Tests of alerts.yaml for `promtool test rules`. The series have a sample each minute. All is well after 20 minutes, and each
# alert fires exactly once after 41 minutes. The service "other" and the gateway "alone" must never raise an alert.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="sttcp", instance="g1"}', values: '1x20 0x20'}
      - {series: 'up{job="sttcp", instance="g2"}', values: '1x41'}
    alert_rule_test:
      - {alertname: SttcpDown, eval_time: 20m}
      - alertname: SttcpDown
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, instance: g1}
            exp_annotations: {summary: "The daemon of g1 does not run, or its metrics' port was taken when it started."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_findings{job="sttcp", instance="g1", service="web", kind="outage"}', values: '_x21 1x20'}
      - {series: 'sttcp_findings{job="sttcp", instance="g2", service="web", kind="no_healthy_server"}', values: '_x21 1x20'}
      - {series: 'sttcp_findings{job="sttcp", instance="g1", service="other", kind="unprotected"}', values: '1x41'}
    alert_rule_test:
      - {alertname: SttcpNoServer, eval_time: 20m}
      - alertname: SttcpNoServer
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical, job: sttcp, service: web}
            exp_annotations: {summary: "Service web has no working server: sttcp servers says why."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_service_failed_connections_total{job="sttcp", instance="g1", service="web"}', values: '0x38 1x2'}
      - {series: 'sttcp_service_failed_connections_total{job="sttcp", instance="g2", service="web"}', values: '0x38 1x2'}
      - {series: 'sttcp_service_failed_connections_total{job="sttcp", instance="g1", service="other"}', values: '7x38 0x2'}
    alert_rule_test:
      - {alertname: SttcpClientsFail, eval_time: 20m}
      - alertname: SttcpClientsFail
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web}
            exp_annotations: {summary: "Connections of service web have failed because of a server: the gateway's log has the clients."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_service_protected{job="sttcp", instance="g1", service="web"}', values: '1x20 0x20'}
      - {series: 'sttcp_service_protected{job="sttcp", instance="g2", service="web"}', values: '1x20 0x20'}
      - {series: 'sttcp_service_protected{job="sttcp", instance="g2", service="other"}', values: '0x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g1", service="web"}', values: '1x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g2", service="web"}', values: '1x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g2", service="other"}', values: '0x41'}
    alert_rule_test:
      - {alertname: SttcpUnprotected, eval_time: 20m}
      - alertname: SttcpUnprotected
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web}
            exp_annotations: {summary: "Service web would not survive the loss of a server: sttcp status says why."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_findings{job="sttcp", instance="g1", service="web", kind="duplicate_writes"}', values: '_x21 1x20'}
      - {series: 'sttcp_findings{job="sttcp", instance="g2", service="web", kind="duplicate_writes"}', values: '_x21 1x20'}
    alert_rule_test:
      - {alertname: SttcpDuplicateWrites, eval_time: 20m}
      - alertname: SttcpDuplicateWrites
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web}
            exp_annotations: {summary: "Both servers of service web execute every write: sttcp status says what to do."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_findings{job="sttcp", instance="g1", service="web", kind="slow_server"}', values: '_x21 1x20'}
      - {series: 'sttcp_findings{job="sttcp", instance="g2", service="web", kind="slow_server"}', values: '_x21 1x20'}
    alert_rule_test:
      - {alertname: SttcpSlowServer, eval_time: 20m}
      - alertname: SttcpSlowServer
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web}
            exp_annotations: {summary: "A server of service web keeps clients waiting: sttcp status names the server."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_server_state{job="sttcp", instance="g1", service="web", server="s1", state="down"}', values: '_x21 1x20'}
      - {series: 'sttcp_server_state{job="sttcp", instance="g2", service="web", server="s1", state="stale"}', values: '_x21 1x20'}
      - {series: 'sttcp_server_state{job="sttcp", instance="g2", service="other", server="s1", state="down"}', values: '1x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g1", service="web"}', values: '1x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g2", service="web"}', values: '1x41'}
      - {series: 'sttcp_service_active{job="sttcp", instance="g2", service="other"}', values: '0x41'}
    alert_rule_test:
      - {alertname: SttcpServerOut, eval_time: 20m}
      - alertname: SttcpServerOut
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web, server: s1}
            exp_annotations: {summary: "Server s1 of service web is down or stale: sttcp servers says why."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_service_resync_failures{job="sttcp", instance="g1", service="web"}', values: '2x20 3x20'}
      - {series: 'sttcp_service_resync_state{job="sttcp", instance="g2", service="web", state="stopped"}', values: '_x21 1x20'}
    alert_rule_test:
      - {alertname: SttcpResyncFails, eval_time: 20m}
      - alertname: SttcpResyncFails
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web}
            exp_annotations: {summary: "The unit sttcp-resync@web keeps failing, or has stopped: see its log on each gateway."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_server_http_responses_total{job="sttcp", instance="g1", service="web", server="s1", code="5xx"}', values: '0+1x20 30+10x20'}
      - {series: 'sttcp_server_http_responses_total{job="sttcp", instance="g2", service="web", server="s1", code="5xx"}', values: '0+1x20 30+10x20'}
      - {series: 'sttcp_server_http_responses_total{job="sttcp", instance="g1", service="web", server="s1", code="2xx"}', values: '0+100x41'}
      - {series: 'sttcp_server_http_responses_total{job="sttcp", instance="g2", service="web", server="s1", code="2xx"}', values: '0+100x41'}
      - {series: 'sttcp_server_http_responses_total{job="sttcp", instance="g1", service="other", server="s1", code="5xx"}', values: '0+0.5x41'}
    alert_rule_test:
      - {alertname: SttcpServerErrors, eval_time: 20m}
      - alertname: SttcpServerErrors
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web, server: s1}
            exp_annotations: {summary: "Server s1 of service web answers more than 5 % of its requests with 5xx."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g1", virtual_ip="front"}', values: '1x20 0x20'}
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g2", virtual_ip="front"}', values: '0x41'}
    alert_rule_test:
      - {alertname: SttcpNoGateway, eval_time: 20m}
      - alertname: SttcpNoGateway
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical, job: sttcp, virtual_ip: front}
            exp_annotations: {summary: "No gateway serves virtual IP front."}

  # After a switchover, g1 is scraped before g2, so no gateway seems active for one interval.
  - interval: 1m
    input_series:
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g1", virtual_ip="front"}', values: '1x20 0x20'}
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g2", virtual_ip="front"}', values: '0x21 1x19'}
    alert_rule_test:
      - {alertname: SttcpNoGateway, eval_time: 21m}
      - {alertname: SttcpNoGateway, eval_time: 22m}

  # One gateway is gone from the beginning, and the other one follows.
  - interval: 1m
    input_series:
      - {series: 'up{job="sttcp", instance="g1"}', values: '0x41'}
      - {series: 'up{job="sttcp", instance="g2"}', values: '1x20 0x20'}
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g2", virtual_ip="front"}', values: '1x20 stale'}
      - {series: 'up{job="other", instance="alone"}', values: '0x41'}
    alert_rule_test:
      - {alertname: SttcpNoGateway, eval_time: 20m}
      - alertname: SttcpNoGateway
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical, job: sttcp}
            exp_annotations: {summary: "No gateway of job sttcp can be scraped."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g1", virtual_ip="front"}', values: '1x41'}
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="g2", virtual_ip="front"}', values: '1x41'}
      - {series: 'sttcp_virtual_ip_standbys{job="sttcp", instance="g1", virtual_ip="front"}', values: '1x20 0x20'}
      - {series: 'sttcp_virtual_ip_standbys{job="sttcp", instance="g2", virtual_ip="front"}', values: '1x20 0x20'}
      - {series: 'sttcp_node_alive{job="sttcp", instance="g1", node="g1"}', values: '1x41'}
      - {series: 'sttcp_node_alive{job="sttcp", instance="g2", node="g1"}', values: '1x41'}
      - {series: 'sttcp_virtual_ip_active{job="sttcp", instance="alone", virtual_ip="front"}', values: '1x41'}
      - {series: 'sttcp_virtual_ip_standbys{job="sttcp", instance="alone", virtual_ip="front"}', values: '0x41'}
    alert_rule_test:
      - {alertname: SttcpNoStandby, eval_time: 20m}
      - alertname: SttcpNoStandby
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, virtual_ip: front}
            exp_annotations: {summary: "Connections to front would not survive the loss of the active gateway."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_virtual_ip_notified{job="sttcp", instance="g1", virtual_ip="front"}', values: '1x20 0x20'}
      - {series: 'sttcp_virtual_ip_notified{job="sttcp", instance="g2", virtual_ip="front"}', values: '1x20 0x20'}
    alert_rule_test:
      - {alertname: SttcpNotifyFails, eval_time: 20m}
      - alertname: SttcpNotifyFails
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: critical, job: sttcp, virtual_ip: front}
            exp_annotations: {summary: "The notify command of front does not succeed: see sttcp events on each gateway."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_findings{job="sttcp", instance="g1", kind="disk_failed"}', values: '0x20 1x20'}
      - {series: 'sttcp_findings{job="sttcp", instance="g2", kind="no_standby"}', values: '1x41'}
    alert_rule_test:
      - {alertname: SttcpDiskFails, eval_time: 20m}
      - alertname: SttcpDiskFails
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, instance: g1}
            exp_annotations: {summary: "g1 cannot write to its disk, so it can neither record a stale server nor vote."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_node_alive{job="sttcp", instance="g1", node="g3"}', values: '1x20 0x20'}
      - {series: 'sttcp_node_alive{job="sttcp", instance="g2", node="g3"}', values: '1x20 0x20'}
    alert_rule_test:
      - {alertname: SttcpNodeDead, eval_time: 20m}
      - alertname: SttcpNodeDead
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, node: g3}
            exp_annotations: {summary: "Node g3 is dead. The cluster may not survive the loss of another one."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_node_config_matches{job="sttcp", instance="g1", node="g2"}', values: '1x20 0x20'}
      - {series: 'sttcp_node_config_matches{job="sttcp", instance="g2", node="g1"}', values: '1x20 0x20'}
    alert_rule_test:
      - {alertname: SttcpConfigurationsDiffer, eval_time: 20m}
      - alertname: SttcpConfigurationsDiffer
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp}
            exp_annotations: {summary: "The nodes have different configurations: sttcp status names them."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_certificate_expiry_timestamp_seconds{job="sttcp", instance="g1", service="web", key="tls"}', values: '606600x41'}
      - {series: 'sttcp_certificate_expiry_timestamp_seconds{job="sttcp", instance="g2", service="web", key="tls"}', values: '606600x41'}
    alert_rule_test:
      - {alertname: SttcpCertificateExpires, eval_time: 20m}
      - alertname: SttcpCertificateExpires
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, service: web, key: tls}
            exp_annotations: {summary: "The certificate tls of service web expires: renew it, and reload each gateway."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_worker_restarts_total{job="sttcp", instance="g1"}', values: '0x38 1x2'}
      - {series: 'sttcp_worker_restarts_total{job="sttcp", instance="g2"}', values: '1x41'}
    alert_rule_test:
      - {alertname: SttcpWorkerFails, eval_time: 20m}
      - alertname: SttcpWorkerFails
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, instance: g1}
            exp_annotations: {summary: "The worker for TLS, SSH and FTP on g1 has failed with its connections: see sttcp events."}

  - interval: 1m
    input_series:
      - {series: 'sttcp_panics_total{job="sttcp", instance="g1"}', values: '0x38 1x2'}
      - {series: 'sttcp_panics_total{job="sttcp", instance="g2"}', values: '1x41'}
    alert_rule_test:
      - {alertname: SttcpPanic, eval_time: 20m}
      - alertname: SttcpPanic
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, job: sttcp, instance: g1}
            exp_annotations: {summary: "A defect has caused a panic on g1: see sttcp events, and report it."}
