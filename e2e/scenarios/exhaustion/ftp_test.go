package exhaustion

import (
	"errors"
	"fmt"
	"net/netip"
	"net/textproto"
	"os"
	"time"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/lab/labtest"
	"sttcp/e2e/harness/rig"
	"sttcp/e2e/harness/world"
	"sttcp/proxy/operator/status"
	"sttcp/proxy/support/clientnet"
)

const passiveRange = 8

// serviceWithFTP starts servers with few passive ports, at which anybody may write.
func serviceWithFTP(s *fixture) rig.Service {
	const config = "write_enable=YES\nanon_upload_enable=YES\nanon_mkdir_write_enable=YES\nanon_other_write_enable=YES\n" +
		"pasv_min_port=61001\npasv_max_port=%d\n"
	for _, name := range []string{"s1", "s2"} {
		host := s.Lab.Host(name)
		root := host.File("ftp")
		s.Must(os.MkdirAll(root+"/pub/deep", 0o755), os.Chmod(root+"/pub/deep", 0o777))
		_, err := rig.StartVsftpdWith(s.Ctx, host, root, fmt.Sprintf(config, 61000+passiveRange))
		s.Must(err)
	}
	return rig.Service{Name: "stranger", Ports: "21", Extra: "protocol: ftp"}
}

// ftpSession is a client that has logged in.
type ftpSession struct {
	world.FTPDialog
	conn *rig.Conn
	host *lab.Host
}

func (fi *fixture) logIn(c *rig.Conn, host string) ftpSession {
	f := ftpSession{world.FTPDialog{World: fi.World}, c, fi.Lab.Host(host)}
	fi.Must(f.Login(c))
	return f
}

func (fi *fixture) logInStranger() ftpSession {
	return fi.logIn(fi.mustDialAsStranger(21), strangerHost)
}
func (fi *fixture) logInNeighbour() ftpSession {
	return fi.logIn(fi.Dial(lab.VIP4, 21), world.ClientHost)
}

func (f ftpSession) want(command string, code int) {
	f.World.Helper()
	_, err := f.Command(f.conn, command, code)
	f.World.Must(err)
}

func (f ftpSession) passive() netip.AddrPort {
	f.World.Helper()
	address, err := f.EnterPassive(f.conn)
	f.World.Must(err)
	return address
}

// beginUpload returns the data connection of an upload that the servers have accepted.
func (f ftpSession) beginUpload(name string) *rig.Conn {
	data, err := rig.Dial(f.World.Ctx, f.host, f.passive())
	f.World.Must(err)
	f.World.Cleanup(func() { _ = data.Close() })
	f.want("STOR "+name, 150)
	return data
}

func (f ftpSession) upload(name string) {
	data := f.beginUpload(name)
	f.World.Must(data.Send("hello"), data.Close())
	_, err := f.Reply(f.conn, 226)
	f.World.Must(err)
}

// A session connects to the backup only for its first write, and to both servers for each upload.
var tableForFTP = resource{
	name: "table for FTP", nodeKeys: smallTable, service: serviceWithFTP, finding: status.Full, words: clientnet.Table.Problem,
	exhaust: func(s *fixture) {
		neighbour, reader, writer := s.logInNeighbour(), s.logInStranger(), s.logInStranger()
		writer.upload("before")
		s.fillTable(plainPort)
		reader.want("MKD folder", 450)
		writer.upload("after")
		neighbour.upload("file")
	},
}

// takePassivePorts returns sessions of the stranger that hold all passive ports.
func (fi *fixture) takePassivePorts() (holders []ftpSession) {
	for len(holders) < passiveRange { // vsftpd tries random ports, so it may refuse while some are free
		f := fi.logInStranger()
		_, err := f.EnterPassive(f.conn)
		if refusal, ok := errors.AsType[*textproto.Error](err); ok && refusal.Code == 425 {
			continue
		}
		fi.Must(err)
		holders = append(holders, f)
	}
	return holders
}

// The stranger asks for listings, but opens no data connection.
var awaitedPorts = resource{
	name: "awaited passive ports", service: serviceWithFTP, finding: status.Full, words: clientnet.PassivePorts.Problem,
	exhaust: func(s *fixture) {
		for _, holder := range s.takePassivePorts() {
			s.Must(holder.conn.Send("LIST"))
		}
		s.logInNeighbour().upload("file")
	},
}

var passivePorts = resource{
	name: "passive ports", service: serviceWithFTP, finding: status.Full, words: clientnet.PassivePorts.Problem,
	exhaust: func(s *fixture) {
		holders := s.takePassivePorts()
		s.logInNeighbour().upload("file")
		holders[0].want("STOR file", 425)
		holders[0].want("SIZE file", 213)
	},
}

// An upload that never ends keeps no other client from using its name. That is no shortage, so the status has no finding.
var orderOfFTP = resource{
	name: "order of FTP", service: serviceWithFTP,
	exhaust: func(s *fixture) {
		s.logInStranger().beginUpload("endless")
		neighbour := s.logInNeighbour()
		neighbour.want("DELE endless", 250)
		began := time.Now()
		neighbour.upload("file")
		neighbour.want("DELE file", 250)
		labtest.Within(s, "the writes to another name", time.Since(began), time.Second)
	},
}
