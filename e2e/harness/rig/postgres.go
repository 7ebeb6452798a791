package rig

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"

	"sttcp/e2e/harness/lab"
	"sttcp/e2e/harness/rig/content"
)

// runPostgres runs PostgreSQL with the data in $0. It copies missing data from $1, which the first server creates.
// If $2 is not empty, the server is a replica of the one at this address.
const runPostgres = `
bin=$(ls -d /usr/lib/postgresql/*/bin | tail -1)
as="setpriv --reuid postgres --regid postgres --clear-groups --pdeathsig keep"
cd /
if ! [ -e "$1" ]; then
  install -d -o postgres -m 700 "$1"
  $as "$bin/initdb" -D "$1" -A trust --locale C --no-sync >/dev/null
  printf 'host all sttcp all password\nhost all all all trust\nhost replication all all trust\n' >"$1/pg_hba.conf"
fi
[ -e "$0" ] || cp -a "$1" "$0"
rm -f "$0/postmaster.pid"
[ -z "$2" ] || touch "$0/standby.signal"
exec unshare --ipc $as "$bin/postgres" -D "$0" -h 0.0.0.0 -c unix_socket_directories= -c fsync=off -c autovacuum=off \
  -c shared_buffers=16MB -c dynamic_shared_memory_type=mmap -c max_connections=300 -c wal_keep_size=1GB \
  -c primary_conninfo="host=$2 user=postgres" -c wal_retrieve_retry_interval=100ms
`

// StartPostgres starts PostgreSQL, where the user postgres needs no password. The host keeps its data when the
// program is killed. The server may still refuse logins for a moment. Start one server of a lab at a time.
func StartPostgres(ctx context.Context, h *lab.Host) (*lab.Process, error) {
	return startPostgres(ctx, h, "")
}

// StartPostgresReplica starts PostgreSQL as a streaming replica of another host's. The host must be new, or its server must
// have stopped cleanly before the other one was promoted.
func StartPostgresReplica(ctx context.Context, h, of *lab.Host) (*lab.Process, error) {
	return startPostgres(ctx, h, of.Addr4().String())
}

func startPostgres(ctx context.Context, h *lab.Host, upstream string) (*lab.Process, error) {
	cmd := exec.Command("sh", "-ec", runPostgres, h.File("postgres"), h.Lab.Dir+"/initdb", upstream)
	return start(ctx, h, 5432, "postgres", cmd)
}

// Postgres is a connection with PostgreSQL's protocol. Fifty psql processes would be slower than the servers.
type Postgres struct{ *Conn }

// maxMessage is more than any message that a test requests from PostgreSQL, in bytes.
const maxMessage = 16 << 20

func (c Postgres) send(kind string, body ...[]byte) error {
	b := bytes.Join(body, nil)
	_, err := c.Write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(len(b)+4)), b...))
	return err
}

// receive returns a message without its length field.
func (c Postgres) receive() (kind byte, body []byte, err error) {
	var head [5]byte
	if _, err := io.ReadFull(c.Reader, head[:]); err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(head[1:])
	if length < 4 || length > maxMessage {
		return 0, nil, fmt.Errorf("%w header of a message: %q", content.ErrWrong, head)
	}
	body = make([]byte, length-4)
	_, err = io.ReadFull(c.Reader, body)
	if head[0] == 'E' {
		return 0, nil, fmt.Errorf("PostgreSQL: %q", body)
	}
	return head[0], body, err
}

// Login requests TLS, which the server refuses, and sends a password if required.
func (c Postgres) Login(user string) error {
	const sslRequest, version3 = 80877103, 3 << 16
	if err := c.send("", binary.BigEndian.AppendUint32(nil, sslRequest)); err != nil {
		return err
	}
	if response, err := c.Reader.ReadByte(); err != nil || response != 'N' {
		return fmt.Errorf("response to SSLRequest: %q, %w", response, err)
	}
	err := c.send("", binary.BigEndian.AppendUint32(nil, version3), []byte("user\x00"+user+"\x00database\x00postgres\x00\x00"))
	if err != nil {
		return err
	}
	first := "n=,r=" + rand.Text()
	for {
		kind, body, err := c.receive()
		switch {
		case err != nil:
			return err
		case kind == 'Z':
			return nil
		case kind != 'R':
			continue
		}
		switch method, data := binary.BigEndian.Uint32(body), string(body[4:]); method {
		case 3: // AuthenticationCleartextPassword
			err = c.send("p", []byte("secret\x00"))
		case 10: // AuthenticationSASL
			message := "n,," + first
			err = c.send("p", []byte("SCRAM-SHA-256\x00"), binary.BigEndian.AppendUint32(nil, uint32(len(message))), []byte(message))
		case 11: // AuthenticationSASLContinue
			err = c.prove(first, data, "secret")
		}
		if err != nil {
			return err
		}
	}
}

// prove answers the server's challenge (RFC 5802, 3).
func (c Postgres) prove(first, challenge, password string) error {
	part := strings.SplitN(challenge, ",", 3)
	if len(part) != 3 {
		return fmt.Errorf("challenge %q", challenge)
	}
	salt, err1 := base64.StdEncoding.DecodeString(strings.TrimPrefix(part[1], "s="))
	rounds, err2 := strconv.Atoi(strings.TrimPrefix(part[2], "i="))
	salted, err3 := pbkdf2.Key(sha256.New, password, salt, max(1, rounds), sha256.Size)
	if err := errors.Join(err1, err2, err3); err != nil {
		return fmt.Errorf("challenge %q: %w", challenge, err)
	}
	mac := func(key []byte, text string) []byte {
		h := hmac.New(sha256.New, key)
		h.Write([]byte(text))
		return h.Sum(nil)
	}
	last := "c=biws," + part[0]
	proof := mac(salted, "Client Key")
	stored := sha256.Sum256(proof)
	for i, b := range mac(stored[:], first+","+challenge+","+last) {
		proof[i] ^= b
	}
	return c.send("p", []byte(last+",p="+base64.StdEncoding.EncodeToString(proof)))
}

// Query returns the single value of a query's result.
func (c Postgres) Query(text string) (value string, err error) {
	if err := c.send("Q", []byte(text+"\x00")); err != nil {
		return "", err
	}
	for {
		kind, body, err := c.receive()
		switch {
		case err != nil || kind == 'Z':
			return value, err
		case kind == 'D' && len(body) > 6: // 2 bytes for the number of columns, 4 for the length of the first one
			value = string(body[6:])
		}
	}
}
