package ordinarydays

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// script is what a client and its servers do on one connection. A script stays valid if any step is removed or any number is
// lowered, which makes shrinking simple. This viewer pauses a download, and then gives up:
//
//	server-quits; ask 0 600000; send; read 1448; pause 3000; close
type script []step

// step is a verb with up to two numbers, which are bytes or milliseconds.
type step struct {
	verb verb
	n, m int
}

type verb string

// The client's actions, which happen in their order.
const (
	connect    verb = "connect"     // is implied at the beginning
	ask        verb = "ask"         // prepares a request with a body of n bytes, for a response with a body of m bytes, if any
	askChunked verb = "ask-chunked" // the same; in HTTP both bodies have chunks
	askHead    verb = "ask-head"    // the same; in HTTP it is a HEAD, so both bodies are absent
	send       verb = "send"        // sends n of the prepared bytes; without n, all of them
	read       verb = "read"        // reads n of the bytes that the server owes; without n, all of them
	sip        verb = "sip"         // the same, a byte at a time
	pause      verb = "pause"       // neither reads nor sends for n ms
	choke      verb = "choke"       // announces a window of 0 from now on, which takes back the former window
	vanish     verb = "vanish"      // sends no packet for n ms, not even an ACK
)

// The client's last action. The default is hangUp.
const (
	hangUp    verb = "close"      // closes the socket; the kernel sends a RST if bytes are unread or still arrive
	halfClose verb = "half-close" // sends a FIN, and reads until the end
	reset     verb = "reset"
	await     verb = "await" // reads until the end; if the server would never close, it is a halfClose
)

// Traits hold for the whole connection, wherever they are in the script. A third server behaves like s2.
const (
	start         verb = "start"          // the client connects after n ms
	buffer        verb = "buffer"         // the client's receive buffer has n bytes, or Linux's minimum
	serverGreets  verb = "server-greets"  // the server speaks first, n bytes; only without a protocol
	serverWaits   verb = "server-waits"   // before each response, s1 waits n ms and s2 waits m ms
	serverNaps    verb = "server-naps"    // the same before the server reads a request
	serverWrites  verb = "server-writes"  // s1 writes pieces of n bytes, and s2 of m bytes
	serverPaces   verb = "server-paces"   // the server waits n ms after each piece
	serverCloses  verb = "server-closes"  // the server closes after the script's last response, when it has been idle for n ms
	serverQuits   verb = "server-quits"   // the server stops writing at the client's FIN
	serverRefuses verb = "server-refuses" // the server reads only n bytes of the last request's body, responds, and closes

	// With the event fail-handlers, s2's handler fails when it has read n bytes, or would write more than m bytes.
	backupCloses verb = "backup-closes" // it exits without a word
	backupResets verb = "backup-resets"
	backupStalls verb = "backup-stalls" // it neither reads nor writes any more
)

// disguises are further traits: each body begins like a message of another protocol.
var disguises = map[verb]string{
	"like-tls":    "\x16\x03\x01",
	"like-http":   "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n",
	"like-get":    "GET / HTTP/1.1\r\nHost: web\r\n\r\n",
	"like-proxy":  "PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n",
	"like-ssh":    "SSH-2.0-",
	"like-telnet": "\xff\xfd\x18\xff\xfb\x01",
}

var (
	asks         = []verb{ask, askChunked, askHead}
	actions      = []verb{send, read, sip, pause, choke, vanish}
	backupFaults = []verb{backupCloses, backupResets, backupStalls}
	endings      = []verb{hangUp, halfClose, reset, await}
	traits       = []verb{
		start, buffer, serverGreets, serverWaits, serverNaps, serverWrites, serverPaces, serverCloses, serverQuits, serverRefuses,
	}
)

func (v verb) isAmong(verbs ...verb) bool { return slices.Contains(verbs, v) }

func (v verb) isKnown() bool {
	return disguises[v] != "" || v.isAmong(slices.Concat(asks, actions, endings, traits, backupFaults)...)
}

// all returns the steps that have one of the verbs.
func (s script) all(verbs ...verb) script {
	return slices.DeleteFunc(slices.Clone(s), func(each step) bool { return !each.verb.isAmong(verbs...) })
}

// first returns the first step that has one of the verbs, or the zero value.
func (s script) first(verbs ...verb) step { return append(s.all(verbs...), step{})[0] }

func (s script) has(v verb) bool { return len(s.all(v)) > 0 }

// pauses returns how long the client does nothing, in total.
func (s script) pauses() (total time.Duration) {
	for _, each := range s.all(pause, vanish) {
		total += millis(each.n)
	}
	return total
}

func millis(n int) time.Duration { return time.Duration(n) * time.Millisecond }

func (s step) String() string {
	text := fmt.Sprintf("%s %d %d", s.verb, s.n, s.m)
	return strings.TrimSuffix(strings.TrimSuffix(text, " 0"), " 0")
}

func (s script) String() string {
	var steps []string
	for _, each := range s {
		steps = append(steps, each.String())
	}
	return strings.Join(steps, "; ")
}

func parseScript(text string) (s script, err error) {
	for part := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ';' }) {
		words := append(strings.Fields(part), "0", "0", "0")
		n, errN := strconv.Atoi(words[1])
		m, errM := strconv.Atoi(words[2])
		if !verb(words[0]).isKnown() || errN != nil || errM != nil {
			return nil, fmt.Errorf("%q is no step", part)
		}
		s = append(s, step{verb(words[0]), n, m})
	}
	return s, nil
}
