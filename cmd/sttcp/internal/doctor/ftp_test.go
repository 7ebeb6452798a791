package doctor

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net"
	"testing"

	"sttcp/configs"
	"sttcp/e2e/harness/rig/cert"
	"sttcp/proxy/servers/health"
)

// answerAsFTP plays an FTP server that lists one feature. presented is nil if it has no certificate.
func answerAsFTP(listener net.Listener, feature string, presented *cert.Cert) {
	conn, err := listener.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	fmt.Fprint(conn, "220-Welcome\r\n220 Ready\r\n")
	for commands := bufio.NewScanner(conn); commands.Scan(); {
		switch commands.Text() {
		case "FEAT":
			fmt.Fprintf(conn, "211-Features:\r\n %s\r\n211 End\r\n", feature)
		case "AUTH TLS":
			if presented == nil {
				fmt.Fprint(conn, "500 Not implemented\r\n")
				return
			}
			fmt.Fprint(conn, "234 Go on\r\n")
			_ = tls.Server(conn, presented.Server()).Handshake()
			return
		default:
			return
		}
	}
}

func TestFTP(t *testing.T) {
	trusted := cert.New("www")
	cfg := withCertificate(t, trusted)
	ftp := service(cfg)
	ftp.Protocol, ftp.Profile, ftp.Ports = configs.ProtocolFTP, "ftp", []configs.PortRange{{First: 21, Last: 21}}
	ftp.TLS.StartTLS = true
	examine := func(feature string, presented *cert.Cert) string {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		go answerAsFTP(listener, feature, presented)
		at := listener.Addr().(*net.TCPAddr).AddrPort()
		s := server{Name: "s1", Address: at.Addr(), Port: at.Port(), service: ftp}
		return lines(serverEncrypts(s, health.Path{To: at})...)
	}
	expect(t, examine("AUTH TLS", &trusted), "ok", "server s1", "has a certificate for www")
	expect(t, examine("AUTH TLS", new(cert.New("www"))), "FAIL", "server s1", "AUTH TLS")
	expect(t, examine("SIZE", &trusted), "FAIL", "server s1", "does not offer")
	ftp.TLS = nil
	expect(t, examine("AUTH SSL;TLS", &trusted), "warn", "server s1", "offers AUTH TLS")
	if got := examine("AUTH TLS", nil); got != "" {
		t.Errorf("a server that lists TLS without a certificate gets %s", got)
	}
	expect(t, lines(ftpPorts(&checkInput{cfg: cfg})...), "", "port 21 and the servers' passive ports")
}
