package explain

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sttcp/proxy/protocol"
)

// cause is a reason for a difference that no mask may cover.
type cause struct{ title, why, remedy string }

const oneLeg = "`legs: 1`, with which the gateway balances and checks health, but a connection ends with its server"

// bothExecute is the price of two legs. Each advice that leads to them has it in the same line.
const bothExecute = "both servers then execute every write"

var (
	setStateful = unbroken("`stateful: true` (" + bothExecute + ")")
	setTwoLegs  = unbroken("`legs: 2` (" + bothExecute + ")")
)

var (
	causeTLS = &cause{"The connection is encrypted with TLS",
		"Each server chooses its own keys, so all their bytes differ.",
		"Add `tls` to the service, so that the gateway terminates TLS and compares the plaintext (docs/TERMINATION.md). If the client " +
			"asks for TLS within its protocol, switch that off on the servers. Otherwise use " + oneLeg + "."}
	causeSSH = &cause{"The connection is SSH",
		"Each server chooses its own keys, so all their bytes differ.",
		"Add `ssh` to the service, so that the gateway terminates SSH (docs/TERMINATION.md). Otherwise use " + oneLeg + "."}
	causeWrites = &cause{"Both servers execute every write",
		"If they share a database or call another service, that gets each write twice. The second one then creates another " +
			"record or fails, so the responses may differ too.",
		"Set `protocol: http` and `legs: 1`. Each write is then executed once, and another server repeats a GET whose server " +
			"fails. If each server has data of its own, add `acknowledge: [shared_state]` instead."}
	causeHTTP2 = &cause{"The connection uses HTTP/2",
		"Each server interleaves its frames by its own timing, and compresses headers such as Date, which no mask can read.",
		"Let clients use HTTP/1.1: switch HTTP/2 off on the servers, or add `tls` to the service, which offers only HTTP/1.1. " +
			"If they need HTTP/2, as for gRPC, use " + oneLeg + "."}
	causeChunks = &cause{"The servers cut the same body into different chunks",
		"The sizes of chunks are part of the stream, so one server cannot continue the other one's response. They depend on " +
			"buffers and on timing.",
		"Let the servers send a Content-Length. That may need compression or other filters to be switched off. If the sizes " +
			"do not vary on one server, equal settings for buffers are enough."}
	causeBatch = &cause{"The slower backup gets requests in batches",
		"The client waits only for the primary. A backup that lags then has several requests at once, and executes them " +
			"concurrently.",
		"Set `release: both` in the service, and run `sttcp reload`. The client then gets a response only when both servers " +
			"have sent it, so the slower one sets the pace."}
	causeChallenge = &cause{"The login has a challenge",
		"Each server sends its own random value. The client computes its reply from the primary's, so the backup rejects it.",
		"Use a login without a challenge: a plain password or trust, on a trusted network or behind `tls`. If the server " +
			"has none, use " + oneLeg + "."}
	causeMySQL = &cause{"The greeting of MySQL or MariaDB has a challenge", causeChallenge.why,
		"Use the database's own replication (docs/DATABASES.md), and " + oneLeg + "."}
	causeSentBack = &cause{"The client sends back a value that each server chooses for itself",
		"The backup gets the primary's value, which it does not know. A mask would hide that until a failover.",
		"Let both servers accept each other's values, by a common store or a common signing key; only then may you mask " +
			"the value. Otherwise use `balance: source` and " + oneLeg + "."}
	causeName = &cause{"The client sends back the name of its server",
		"The backup gets the primary's name, which is not its own.",
		"Give the program the same name on both servers."}
	causeToken = &cause{"Each server chooses its own value of a kind that clients send back", causeSentBack.why, causeSentBack.remedy}
	causeOrder = &cause{"The servers send the same things in another order",
		"A mask compares place by place, so it cannot cover an order.",
		"Let the server sort its response, or give both the same seed for their hash tables. If these are messages of " +
			"several clients, use the program's own replication, and " + oneLeg + "."}
	causeRace = &cause{"Clients reach the two servers in another order",
		"Each server hands out the same values, but to other clients. After a failover a client could get a value twice.",
		"Let only one client write at a time, or use the program's own replication, and " + oneLeg + "."}
	causeError = &cause{"Only one server reports an error",
		"It has not done what the other one did.",
		"Read its log. Give both servers the same accounts, permissions, files and settings."}
	causeClosed = &cause{"Only one server closes the connection",
		"It cannot continue a connection that it has closed.",
		"Read its log. Give both servers the same accounts, limits and timeouts."}
	causeCompressed = &cause{"Compressed bodies differ",
		"One different byte changes all that follow, and a mask cannot see the text in them.",
		"Switch compression off on both servers, and compare again. If the texts are equal, use the same version and " +
			"level of the compressor, without a time stamp (gzip -n)."}
	causeFiles = &cause{"The servers' files differ, or their times or inodes do",
		"Clients send these values back to ask whether their copy is current, and to resume a download.",
		"Copy the files with their times (rsync -a). Keep the inode out of the ETag (Apache: FileETag MTime Size; " +
			"lighttpd: etag.use-inode = \"disable\")."}
	causeVersions = &cause{"The servers run different versions",
		"A client may rely on what the version offers.",
		"Install the same version on both, or let them omit it (Apache: ServerTokens Prod; nginx: server_tokens off)."}
	causeData = &cause{"The servers have different data or settings",
		"After a failover a client would see the other data. A mask would only hide that.",
		"Make the servers equal. If clients change the data, begin with equal copies and set " + setStateful + ", or use the " +
			"program's own replication and " + oneLeg + "."}
	causeUnknown = &cause{"The responses differ in more than a value",
		"The command cannot tell why. The servers may have different data or settings. Or their timing decides how they " +
			"divide a response into messages.",
		"Repeat the request on one server's own address. If its responses are equal, make the servers' data and settings " +
			"equal; if clients change the data, also set " + setStateful + ". If they vary, use " + oneLeg + "."}
	causeNumber = &cause{"Each server answers with a bare number of its own",
		"It may be a seed from which later bytes are computed, a challenge or data. A mask would hide each of these.",
		"If the server or the client has a setting for the number, choose a fixed one. Otherwise use " + oneLeg + "."}
	causeUnasked = &cause{"Only one server sends a line that answers no request",
		"It may come from a timer, such as a keepalive. Each server has its own, and the client's reply can forestall the other one.",
		"Switch such messages off on both servers, or let the client send before a timer expires. Otherwise use " + oneLeg + "."}
	causeNoMask = &cause{"No narrow mask covers a value",
		"A mask needs fixed text before the value, and a fixed end. A wider one would also cover data.",
		"Let the servers omit the value or send the same one. Otherwise use " + oneLeg + "."}
)

// statefulRemedies replace the remedies that advise `stateful: true`, for a service that has this key.
var statefulRemedies = map[*cause]string{
	causeData: "If the data differ, copy them to the backup (docs/RECIPES.md, \"Bring back a stale server\"). " + askDirectly,
	causeUnknown: "Repeat the request on one server's own address. If its responses are equal, make the servers' data and " +
		"settings equal. " + askDirectly,
}

// causesByOrder are the causes that can also come from requests in different orders.
var causesByOrder = []*cause{causeData, causeUnknown, causeNumber}

const askDirectly = "Send requests about a server itself, such as INFO of Redis, only to its own address. If clients need " +
	"responses that vary, use the program's own replication and " + oneLeg + "."

func isEncrypted(e *exchange) bool { return encryptionOf(e) != nil }

func encryptionOf(e *exchange) *cause {
	switch {
	case bytes.HasPrefix(e.origin.first[0], []byte("SSH-")):
		return causeSSH
	case protocol.IsServerHello(e.answer(0)), tlsRecord.Match(e.answer(0)) && tlsRecord.Match(e.request.data):
		return causeTLS
	}
	return nil
}

var (
	tlsRecord = regexp.MustCompile(`\A[\x14-\x17]\x03[\x01-\x03]`)
	// saslChallenge matches a continuation with base64 in SMTP (RFC 4954), IMAP (RFC 9051) and POP3 (RFC 5034).
	saslChallenge = regexp.MustCompile(`\A(?:334|\+) [A-Za-z0-9+/]{12,}=*\r\n\z`)
	httpChallenge = regexp.MustCompile(`(?im)^(?:www|proxy)-authenticate: *(?:digest|ntlm|negotiate) [^\r\n]*`)
	errorReply    = regexp.MustCompile(`\A(?:HTTP/1\.[01] [45]|[45]\d\d[ -]|-[A-Z]{3}|\S+ (?:NO|BAD) )|` +
		`(?i:\A[^\n]{0,100}(?:error|denied|fail|invalid|refused|unauthori[sz]ed|forbidden))`)
	compressedBody = regexp.MustCompile(`(?im)^content-encoding: *(?:gzip|deflate|br|zstd|compress)`)
	hexDigest      = regexp.MustCompile(`\b(?:[0-9a-fA-F]{8}){4,16}\b`) // from MD5 to SHA-512
	wordPattern    = regexp.MustCompile(`[\w.-]+`)
)

// causeOfExchange returns a cause that explains all differences of an exchange, or nil.
func causeOfExchange(e *exchange) *cause {
	a, b := e.answer(0), e.answer(1)
	hasHTTPChallenge := e.head > 0 && httpChallenge.Match(b) && !bytes.Equal(httpChallenge.Find(a), httpChallenge.Find(b))
	isRefused := errorReply.Match(a) != errorReply.Match(b)
	switch {
	case isEncrypted(e):
		return encryptionOf(e)
	case e.origin.isHTTP2:
		return causeHTTP2
	case protocol.IsChallenge(a) && e.request.length == 0: // PostgreSQL's follows a request
		return causeMySQL
	case protocol.IsChallenge(a), saslChallenge.Match(a) && saslChallenge.Match(b), isVNCChallenge(e), hasHTTPChallenge && !isRefused:
		return causeChallenge
	case e.aborted[0], e.aborted[1]:
		return causeClosed
	case isRefused:
		return causeError
	case e.isCutDifferently():
		return causeChunks
	case isUnaskedLine(e):
		return causeUnasked
	case haveSameWords(a[max(0, e.head-e.from):], b[len(responseHead.Find(b)):]):
		return causeOrder
	case e.request.length > 0 && areBareNumbers(a, b):
		return causeNumber
	}
	return nil
}

// areBareNumbers reports whether two responses are nothing but a binary number of 32 or 64 bits.
func areBareNumbers(a, b []byte) bool {
	haveWidth := len(a) == len(b) && (len(a) == 4 || len(a) == 8)
	return haveWidth && !(isText(a) && isText(b))
}

// isUnaskedLine reports whether an exchange is a single line that one server has sent after a pause, without a request.
func isUnaskedLine(e *exchange) bool {
	line := slices.Concat(e.answer(0), e.answer(1))
	isOfOne := len(e.answer(0)) == 0 || len(e.answer(1)) == 0
	isOneLine := isText(line) && bytes.IndexByte(line, '\n') == len(line)-1
	isUnasked := e.afterPause && e.request.length == 0
	return isUnasked && isOfOne && isOneLine
}

// isVNCChallenge reports whether a response is the challenge of RFC 6143, 7.2.2. In version 3.3 the security type precedes it.
func isVNCChallenge(e *exchange) bool {
	const challenge, securityType, lastOfHandshake = 16, 4, 3
	hasLength := len(e.answer(0)) == challenge || len(e.answer(0)) == securityType+challenge
	return bytes.HasPrefix(e.origin.first[0], []byte("RFB 0")) && e.number <= lastOfHandshake && hasLength
}

// haveSameWords reports whether two different texts consist of the same words.
func haveSameWords(a, b []byte) bool {
	if len(a) != len(b) || bytes.Equal(a, b) || !isText(a) {
		return false
	}
	x, y := wordPattern.FindAll(a, -1), wordPattern.FindAll(b, -1)
	if slices.EqualFunc(x, y, bytes.Equal) {
		return false
	}
	slices.SortFunc(x, bytes.Compare)
	slices.SortFunc(y, bytes.Compare)
	return slices.EqualFunc(x, y, bytes.Equal)
}

var (
	tokenLabel    = regexp.MustCompile(`(?i)csrf|xsrf|token|nonce|session|ticket|cursor|\bsid\b`)
	secretLabel   = regexp.MustCompile(`(?i)challenge|salt|seed|authreq`)
	checksumLabel = regexp.MustCompile(`(?i)md5|sha\d*\b|hash|checksum|digest|commit|revision|build`)
	versionLabel  = regexp.MustCompile(`(?i)version|release`)
	modifiedLabel = regexp.MustCompile(`(?i)modif|updated|mtime`)
	eventLabel    = regexp.MustCompile(`(?i:creat|_at\z|_on\z)|[a-z]At\z`) // of the time at which something has happened
	// processLabel matches the names of numbers that describe a process or its speed, and not its data.
	processLabel = regexp.MustCompile(`(?i)(?:\b|_)(?:pid|tid|age|port|ms|took)(?:\b|_)|process|thread|worker|time(?:[^o]|\z)|timing|` +
		`elapsed|duration|latency|rusage|(?:request|trace|conn|connection)[ _-]?id`)
)

// causeOfPlace returns the cause that the surroundings of a difference show, or nil.
func causeOfPlace(p place) *cause {
	line := p.line()
	near := line[max(0, len(line)-anchorBytes/2):]
	isTime := p.class.isTime()
	switch header := p.header(); {
	case header == "etag", header == "last-modified":
		return causeFiles
	case header == "set-cookie" && !isTime, header == "location", p.isRandom() && tokenLabel.Match(near):
		return causeToken
	case p.isRandom() && secretLabel.Match(near):
		return causeChallenge
	case p.in.head > 0 && p.begin[0] >= p.in.head && compressedBody.Match(p.in.text[0][p.in.from:p.in.head]):
		return causeCompressed
	case p.class == version, header == "server" && p.key != hostKey, !isTime && versionLabel.MatchString(p.label):
		return causeVersions
	case checksumLabel.MatchString(p.label), modifiedLabel.MatchString(p.label):
		return causeData
	case p.class == nil:
		return causeUnknown
	}
	return nil
}

// isRandom reports whether the value could serve as a secret.
func (p place) isRandom() bool {
	const minLength = 6
	isValue := p.class != nil || p.covered && isRandom(p.value(0))
	isPredictable := p.class.isTime() || p.key == hostKey
	return isValue && !isPredictable && len(p.value(0)) >= minLength
}

// isLength reports whether the values are numbers that differ as much as the lengths of the values in later spans.
func (p place) isLength(later []span) bool {
	growth := 0
	for _, s := range later {
		growth += (s.end[1] - s.begin[1]) - (s.end[0] - s.begin[0])
	}
	a, errA := strconv.Atoi(string(p.value(0)))
	b, errB := strconv.Atoi(string(p.value(1)))
	areNumbers := errA == nil && errB == nil
	followsGrowth := growth != 0 && b-a == growth
	return p.header() == "content-length" || areNumbers && followsGrowth
}

// isRaced reports whether the servers have handed out mostly the same values, and each one was ahead at some time.
func (f *field) isRaced() bool {
	ofBackup := map[string]bool{}
	for _, p := range f.places {
		ofBackup[string(p.value(1))] = true
	}
	common, wasAhead := 0, map[int]bool{}
	for _, p := range f.places {
		if a, b := p.value(0), p.value(1); ofBackup[string(a)] {
			common++
			wasAhead[cmp.Or(cmp.Compare(len(a), len(b)), bytes.Compare(a, b))] = true
		}
	}
	return 2*common > len(f.places) && wasAhead[-1] && wasAhead[1]
}

// isIncidental reports whether the field shows when or where a response was made, and so is no data.
func (f *field) isIncidental() bool {
	p, c := f.places[0], f.class()
	switch {
	case f.isHost, c.isTime():
		return true
	case processLabel.MatchString(p.label), c == number && unitSuffix.Match(p.following(16)):
		return true
	case c == dottedID: // one that stays the same may be a version with a long build number
		return f.isAlwaysNew()
	case c == uuid, c == hexID, c == token, c == binaryField && p.isRandom():
		return p.header() != "" || p.in.isGreeting() || f.isAlwaysNew()
	}
	return false
}

// mayBeStoredTime reports whether the field is a time among the data of a response.
func (f *field) mayBeStoredTime() bool {
	p := f.places[0]
	isTime := f.class().isTime() || unixTime.lengthAt(p.value(0), 0) > 0
	return isTime && p.header() == "" && !p.in.isGreeting()
}

// followsClock reports whether a repeated request has got another time, which is not named after an event.
func (f *field) followsClock() bool {
	if eventLabel.MatchString(f.places[0].label) {
		return false
	}
	earlier := map[string]place{} // by its request
	for i, p := range f.places {
		if isInList := p.in.offset > 0 || i > 0 && p.in == f.places[i-1].in; isInList {
			continue
		}
		request := string(p.in.request.data)
		if q, found := earlier[request]; found && !bytes.Equal(p.value(0), q.value(0)) {
			return true
		}
		earlier[request] = p
	}
	return false
}

// isAlwaysNew reports whether the field has several places, and no value twice. Stored data would repeat.
func (f *field) isAlwaysNew() bool {
	values, requests := map[string]bool{}, map[string]bool{}
	for _, p := range f.places {
		values[string(p.value(0))] = true
		requests[string(p.in.request.data)] = true
	}
	return len(values) == len(f.places) && len(requests) < len(f.places)
}

// sentRequest is a request in which values are searched.
type sentRequest struct {
	request
	origin *origin
}

func (f *field) causeIfSentBack() *cause {
	if f.isHost {
		return causeName
	}
	return causeSentBack
}

// findSentBack returns evidence that a client has sent one of the field's values after it got it, or "".
func (f *field) findSentBack(sent []sentRequest) string {
	const maxPlaces = 16
	for _, p := range f.places[:min(len(f.places), maxPlaces)] {
		for _, form := range p.forms() {
			if r := p.findLater(sent, form.text); r != nil {
				at := bytes.Index(r.data, form.text)
				line := r.data[max(bytes.LastIndexByte(r.data[:at], '\n')+1, at-anchorBytes/4):]
				return fmt.Sprintf("A client sent the primary's value back%s: %s.", form.name, quote(line))
			}
		}
	}
	return ""
}

// form is a way in which a client can write a value.
type form struct {
	name string
	text []byte
}

// minUnique is the length from which a value does not occur by chance.
const minUnique = 6

func (p place) forms() []form {
	value := p.value(0)
	if len(value) < minUnique {
		return []form{{"", value}}
	}
	forms := []form{
		{"", value},
		{", URL-encoded", []byte(url.QueryEscape(string(value)))},
		{", in hex", hex.AppendEncode(nil, value)},
		{", in hex", []byte(strings.ToUpper(hex.EncodeToString(value)))},
	}
	for _, encoding := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
		for skipped := range 3 { // within a longer text, a group of three bytes can begin at any of these
			groups := value[skipped:][:(len(value)-skipped)/3*3]
			forms = append(forms, form{", in base64", encoding.AppendEncode(nil, groups)})
		}
		if decoded, err := encoding.AppendDecode(nil, bytes.TrimRight(value, "=")); err == nil {
			forms = append(forms, form{", decoded", decoded})
		}
	}
	if decoded, err := hex.AppendDecode(nil, value); err == nil {
		forms = append(forms, form{", decoded", decoded})
	}
	return slices.DeleteFunc(forms, func(f form) bool { return len(f.text) < minUnique })
}

// findLater returns the first request after the place that contains a text. A short text counts only as a word of its own
// on the same connection, and a very short one only in the next request. No text counts that the client had sent before.
func (p place) findLater(sent []sentRequest, text []byte) (found *sentRequest) {
	const minDistinct = 3
	isShort := len(text) < minUnique
	for i, r := range sent {
		isOwn, isLater := r.origin == p.in.origin, r.record > p.in.request.record
		if isShort && !isOwn {
			continue
		}
		contains := len(text) > 0 && bytes.Contains(r.data, text)
		if contains && isShort && !p.isBinary() {
			contains = slices.ContainsFunc(wordPattern.FindAll(r.data, -1), equalTo(text))
		}
		switch {
		case contains && isOwn && !isLater:
			return nil
		case contains && isLater && found == nil:
			found = &sent[i]
		}
		if isLater && len(text) < minDistinct {
			break
		}
	}
	return found
}

func equalTo(text []byte) func([]byte) bool {
	return func(other []byte) bool { return bytes.Equal(text, other) }
}
