package world

import (
	"errors"
	"net/netip"
	"time"

	"sttcp/e2e/harness/rig"
)

// PostgresPort is the port of PostgreSQL.
const PostgresPort = 5432

// SQL executes a query at a server without the gateway, as soon as the server accepts logins, and returns its value.
func (w *World) SQL(server, query string) string {
	w.Helper()
	h := w.Lab.Host(server)
	var db rig.Postgres
	w.Until("a login at "+server, func() (err error) {
		if db.Conn, err = rig.Dial(w.Ctx, h, netip.AddrPortFrom(h.Addr4(), PostgresPort)); err != nil {
			return err
		}
		if err := errors.Join(db.SetDeadline(time.Now().Add(Patience)), db.Login("postgres")); err != nil {
			return errors.Join(err, db.Close())
		}
		return nil
	})
	value, err := db.Query(query)
	w.Must(errors.Join(err, db.Close()))
	return value
}
