package rig

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/webapp"
)

// webAppEnv makes this program run as the web application. It contains the server's name and the shared directory.
const webAppEnv = "STTCP_WEB_APP"

// DatabaseHost is the standard host at which the web application expects PostgreSQL. Only its orders need that.
const DatabaseHost = "s5"

// StartWebApp starts a server of package webapp, with the name of its host. The servers share the lab's directory.
func StartWebApp(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), webAppEnv+"="+h.Name+" "+h.Lab.Dir, "GODEBUG=multipathtcp=0")
	return start(ctx, h, 80, "webapp", cmd)
}

func runWebApp(name, dir string) error {
	const idleConnections = 16
	pool := make(postgresPool, idleConnections)
	return webapp.Server{Name: name, Dir: dir, Query: pool.query}.Run()
}

// postgresPool has idle connections to DatabaseHost.
type postgresPool chan Postgres

// query executes a query once. It never waits for a connection that another query uses.
func (pool postgresPool) query(sql string) (string, error) {
	db, err := pool.take()
	if err != nil {
		return "", fmt.Errorf("connect to the database: %w", err)
	}
	value, err := db.Query(sql)
	if err != nil {
		return "", errors.Join(err, db.Close())
	}
	select {
	case pool <- db:
		return value, nil
	default:
		return value, db.Close()
	}
}

// take returns an idle connection, or a new one.
func (pool postgresPool) take() (Postgres, error) {
	select {
	case db := <-pool:
		return db, nil
	default:
	}
	address := lab.IPv4(lab.LAN, lab.Standard(DatabaseHost)[0].Number)
	c, err := net.DialTCP("tcp", nil, &net.TCPAddr{IP: address.AsSlice(), Port: 5432})
	if err != nil {
		return Postgres{}, err
	}
	db := Postgres{&Conn{TCPConn: c, Reader: bufio.NewReader(c)}}
	if err := db.Login("postgres"); err != nil {
		return Postgres{}, errors.Join(err, c.Close())
	}
	return db, nil
}
