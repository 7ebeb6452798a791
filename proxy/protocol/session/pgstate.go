package session

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"sttcp/proxy/protocol/codec"
)

// The obstacles that last until DISCARD ALL.
const (
	pgLocks         Obstacle = "it has used an advisory lock"
	pgTemporary     Obstacle = "it has used a temporary table or another temporary object"
	pgHoldsCursor   Obstacle = "it has declared a cursor WITH HOLD"
	pgCallsSetter   Obstacle = "it has used DO, set_config or another function that can change the session"
	pgListens       Obstacle = "it has used LISTEN"
	pgUnreplayable  Obstacle = "it has used SET, RESET, PREPARE or DEALLOCATE in a way that cannot be replayed"
	pgReusesUnnamed Obstacle = "it reuses the unnamed prepared statement" // until the next Parse or Query
)

const pgLoaded Obstacle = "it has used LOAD"

// The beginnings of the journal's keys. The exchanges of the login have no key.
const (
	pgStatementKey = "statement "
	pgSettingKey   = "setting "
)

const (
	pgNameSize = 63 // the server ignores the rest of a name
	pgReady    = "Z\x00\x00\x00\x05I"
	// pgSetResponse matches the response to SET and RESET. A ParameterStatus comes only for a value that changes.
	pgSetResponse = `(?s)^(?:C\0{3}.(?:RE)?SET\0|S.{4}[^\0]+\0[^\0]*\0)+Z\0{3}\x05I$`
)

// pgUnnamed tracks the client's use of the unnamed prepared statement, which is never recorded in the journal.
type pgUnnamed uint8

const (
	pgUnnamedNone   pgUnnamed = iota
	pgUnnamedParsed           // its Bind is still to come
	pgUnnamedBound            // since the last ReadyForQuery
	pgUnnamedUsed             // before it
	pgUnnamedReused
)

// pgTags counts the statements that a Query or an Execute has executed, by the tags of their CommandComplete.
type pgTags struct{ all, set, prepare, deallocate, unlisten int }

// pgState is the state of a PostgreSQL session between requests. To learn what an SQL text has done, it relies on the command
// tags in the server's response. A text enters the journal only if all its tags are SET or RESET, or if its only tag is
// PREPARE.
type pgState struct {
	inTransaction bool
	hasSavepoint  bool
	failed        bool // there was an error since the last ReadyForQuery
	tags          pgTags
	uncommitted   []byte // the texts of the transaction's SET statements, each with a NUL
	// changedLiterals means that this transaction may have changed a setting that affects literals, such as the time zone. A
	// replay would apply that setting too late or never, so a statement with literals that is prepared now cannot be
	// replayed.
	changedLiterals bool
	// generation increases with each journal entry that depends on earlier settings, such as a prepared statement. A SET
	// replaces an earlier SET only within the same generation, so the replay runs each entry under its original settings.
	generation int

	unnamed       pgUnnamed
	unnamedSQL    []byte // its text, if it is about the session
	unnamedTraits sqlTraits
	bound         []byte // the names of the last Bind's portal and statement, with a NUL between them

	traits                sqlTraits // of all texts since the login or DISCARD ALL
	listens, unreplayable bool
}

// isOpen reports whether the next request may depend on something that only this server has.
func (p *pgState) isOpen() bool { return p.inTransaction || p.unnamed == pgUnnamedParsed }

func (p *pgState) obstacle() Obstacle {
	switch {
	case p.traits&sqlLocks != 0:
		return pgLocks
	case p.traits&sqlTemporary != 0:
		return pgTemporary
	case p.traits&sqlHoldsCursor != 0:
		return pgHoldsCursor
	case p.traits&sqlCallsSetter != 0:
		return pgCallsSetter
	case p.listens:
		return pgListens
	case p.unreplayable:
		return pgUnreplayable
	case p.unnamed == pgUnnamedReused:
		return pgReusesUnnamed
	}
	return ""
}

// executed handles the tag of a CommandComplete.
func (p *pgState) executed(s *Session, tag []byte) {
	p.tags.all++
	switch string(tag) {
	case "SET", "RESET":
		p.tags.set++
	case "PREPARE":
		p.tags.prepare++
	case "DEALLOCATE":
		p.tags.deallocate++
	case "UNLISTEN":
		p.tags.unlisten++
	case "BEGIN", "START TRANSACTION":
		p.inTransaction = true
	case "LISTEN":
		p.listens = true
	case "DO":
		p.traits |= sqlCallsSetter
	case "LOAD":
		s.forbid(pgLoaded)
	case "SAVEPOINT":
		p.hasSavepoint = true
	case "COMMIT", "PREPARE TRANSACTION":
		p.commit(s)
	case "ROLLBACK": // also that to a savepoint, which may have come after the SET
		p.unreplayable = p.unreplayable || p.hasSavepoint && len(p.uncommitted) > 0
		p.uncommitted = nil
	case "DEALLOCATE ALL":
		s.remove(func(key string) bool { return strings.HasPrefix(key, pgStatementKey) })
	case "DISCARD ALL":
		s.remove(func(key string) bool { return key != "" })
		p.traits = 0
		p.listens = false
		p.unreplayable = false
		p.uncommitted = nil
	}
}

// fail handles an error in the response to a request.
func (p *pgState) fail(request summary) {
	p.failed = true
	if request.kind == pgParse && len(request.text) == 0 {
		p.unnamed = pgUnnamedNone
	}
}

// complete handles a request of the extended protocol that has succeeded, or a Query that has ended in any way.
func (p *pgState) complete(s *Session, request summary) {
	first, rest := cutString(request.text)
	switch request.kind {
	case pgQuery:
		p.traits |= request.traits
		p.unnamed = pgUnnamedNone
		if p.tags.unlisten == 1 && !p.failed && !p.inTransaction && sqlUnlistenAll.Match(first) {
			p.listens = false
		}
		p.endText(s, first, request.traits)
	case pgParse:
		p.traits |= request.traits
		if len(first) > 0 {
			parse := append(pgMessage(pgParse, request.text), pgMessage(pgSync, nil)...)
			p.recordStatement(s, first, parse, pgMessage(pgParseComplete, nil))
			return
		}
		text, _ := cutString(rest)
		p.unnamed = pgUnnamedParsed
		p.unnamedTraits = request.traits
		p.unnamedSQL = append(emptied(p.unnamedSQL), text...)
	case pgBind:
		p.bound = append(p.bound[:0], request.text...)
		if len(rest) == 0 {
			p.bindUnnamed()
		}
	case pgExecute:
		var text []byte
		var traits sqlTraits
		if p.tags.set+p.tags.prepare+p.tags.deallocate > 0 {
			text, traits = p.portalSQL(s, first)
		}
		p.endText(s, text, traits)
	case pgClose:
		if name, isStatement := bytes.CutPrefix(first, []byte("S")); isStatement {
			p.closeStatement(s, name)
		}
	}
	if request.kind == pgParse { // it may have replaced the statement of the last Bind
		p.bound = p.bound[:0]
	}
}

func (p *pgState) bindUnnamed() {
	p.traits |= p.unnamedTraits
	switch p.unnamed {
	case pgUnnamedParsed:
		p.unnamed = pgUnnamedBound
	case pgUnnamedUsed:
		p.unnamed = pgUnnamedReused
	}
}

// portalSQL returns the text of a portal, if it is that of the last Bind and is about the session.
func (p *pgState) portalSQL(s *Session, portal []byte) (text []byte, traits sqlTraits) {
	boundPortal, statement := cutString(p.bound)
	if len(p.bound) == 0 || !bytes.Equal(portal, boundPortal) {
		return nil, 0
	}
	if len(statement) == 0 {
		return p.unnamedSQL, p.unnamedTraits
	}
	key := statementKey(statement)
	for _, e := range s.journal.exchanges {
		if e.key == key && len(e.Request) > pgHeaderSize && e.Request[0] == pgParse {
			_, rest := cutString(e.Request[pgHeaderSize:])
			text, _ = cutString(rest)
		}
	}
	var scanner sqlScanner
	scanner.write(text)
	return text, scanner.end()
}

// endText handles the statements that a text has executed. The text is empty if the framer has not kept it.
func (p *pgState) endText(s *Session, text []byte, traits sqlTraits) {
	tags := p.tags
	p.tags = pgTags{}
	if tags.set > 0 && (len(text) == 0 || sqlLiteralSetting.Match(text)) {
		p.changedLiterals = true
	}
	isLocal := traits&(sqlSetsLocal|sqlSetsSession) == sqlSetsLocal
	if isLocal {
		tags.set = 0
	}
	isSingle := tags.all == 1 && !p.failed
	switch {
	case tags.set+tags.prepare+tags.deallocate == 0:
	case tags.set == tags.all && p.failed: // the error has undone them
	case len(text) == 0 || !hasFixedStatements(text):
		p.unreplayable = true
	case tags.set == tags.all && traits&sqlSetsLocal == 0 && !sqlMomentary.Match(text):
		p.uncommitted = append(append(p.uncommitted, text...), 0)
		if len(p.uncommitted) > s.rules.config.Limit {
			p.uncommitted = nil
			s.forbid(journalFull)
		}
	case isSingle && tags.prepare == 1:
		name, ok := statementName(sqlPrepare, text)
		p.unreplayable = p.unreplayable || !ok
		if ok {
			p.recordStatement(s, name, pgQueryOf(text), pgMessage(pgCommandComplete, []byte("PREPARE\x00")))
		}
	case isSingle && tags.deallocate == 1:
		name, ok := statementName(sqlDeallocate, text)
		p.unreplayable = p.unreplayable || !ok
		if ok {
			p.closeStatement(s, name)
		}
	default:
		p.unreplayable = true
	}
}

// ready handles a ReadyForQuery with its transaction status.
func (p *pgState) ready(s *Session, status byte) {
	p.inTransaction = status != 'I'
	if !p.inTransaction {
		// Some statements commit by themselves, so an error need not have undone an earlier SET.
		if p.failed && len(p.uncommitted) > 0 {
			p.unreplayable = true
			p.uncommitted = nil
		}
		p.commit(s)
		p.hasSavepoint = false
		p.changedLiterals = false
	}
	abandonsUnnamed := p.failed && p.unnamed == pgUnnamedParsed
	if p.unnamed == pgUnnamedBound || abandonsUnnamed {
		p.unnamed = pgUnnamedUsed
	}
	p.failed = false
	p.tags = pgTags{}
}

// commit adds the transaction's SET statements to the journal. Each becomes a Query, also if it came by Execute.
func (p *pgState) commit(s *Session) {
	for rest := p.uncommitted; len(rest) > 0; {
		var text []byte
		text, rest = cutString(rest)
		if dependsOnSettings(text) {
			p.generation++
		}
		key := fmt.Sprint(pgSettingKey, p.generation, " ", settingName(text))
		s.record(key, Exchange{Request: pgQueryOf(text), Pattern: pgSetResponse})
	}
	p.uncommitted = nil
}

func pgQueryOf(text []byte) []byte { return pgMessage(pgQuery, slices.Concat(text, []byte{0})) }

func statementKey(name []byte) string {
	return pgStatementKey + string(name[:min(len(name), pgNameSize)])
}

// recordStatement adds a prepared statement to the journal. It stays even if its transaction fails.
func (p *pgState) recordStatement(s *Session, name, request, response []byte) {
	p.generation++
	p.unreplayable = p.unreplayable || p.changedLiterals && sqlQuote.Match(request[pgHeaderSize:])
	s.record(statementKey(name), Exchange{Request: request, Response: append(response, pgReady...)})
}

// recordDescription records the parameter and column types of a named statement in the journal. Drivers cache these types, so
// a joining server must report the same. target is the body of the Describe message. parameters and columns are the messages
// of the response; a portal has no parameters.
func (p *pgState) recordDescription(s *Session, target, parameters, columns []byte) {
	target, _ = cutString(target)
	name, isStatement := bytes.CutPrefix(target, []byte("S"))
	if portal, statement := cutString(p.bound); !isStatement {
		if !bytes.Equal(bytes.TrimPrefix(target, []byte("P")), portal) {
			return
		}
		name = statement
	}
	if len(name) == 0 || !s.needsDescription(statementKey(name), isStatement) {
		return
	}
	if max(len(parameters), len(columns)) >= pgMaxDescription {
		s.forbid(tooLong)
		return
	}
	describe := pgMessage(pgDescribe, slices.Concat([]byte("S"), name, []byte{0}))
	e := Exchange{Request: append(describe, pgMessage(pgSync, nil)...), Response: slices.Concat(parameters, inTextFormat(columns), []byte(pgReady))}
	if !isStatement {
		e.Pattern = pgAnyParameters
	}
	p.generation++
	s.extend(statementKey(name), e)
}

// pgAnyParameters matches a ParameterDescription.
const pgAnyParameters = `(?s)t.+`

// needsDescription reports whether a Describe would add to what the journal knows about a statement: its columns are missing,
// or its parameters are missing and hasParameters is true.
func (s *Session) needsDescription(key string, hasParameters bool) (needs bool) {
	for _, e := range s.journal.exchanges {
		if e.key == key && len(e.Request) > 0 {
			needs = e.Request[0] != pgDescribe || hasParameters && e.Pattern != ""
		}
	}
	return needs
}

// inTextFormat returns a RowDescription or NoData as it is for a statement, for which all format codes are 0.
func inTextFormat(message []byte) []byte {
	const countSize, fieldSize, formatSize = 2, 18, 2
	message = bytes.Clone(message)
	for rest := message[min(len(message), pgHeaderSize+countSize):]; ; rest = rest[fieldSize:] {
		if _, rest = cutString(rest); len(rest) < fieldSize {
			return message
		}
		clear(rest[fieldSize-formatSize : fieldSize])
	}
}

func (p *pgState) closeStatement(s *Session, name []byte) {
	if len(name) == 0 {
		p.unnamed = pgUnnamedNone
		return
	}
	closed := statementKey(name)
	s.remove(func(key string) bool { return key == closed })
}

func (p *pgState) size() int { return cap(p.uncommitted) + cap(p.unnamedSQL) + cap(p.bound) }

func (p *pgState) transcode(c *codec.Codec) {
	c.Bool(&p.inTransaction, &p.hasSavepoint, &p.failed, &p.listens, &p.unreplayable, &p.changedLiterals)
	c.Int(&p.tags.all, &p.tags.set, &p.tags.prepare, &p.tags.deallocate, &p.tags.unlisten, &p.generation)
	c.Bytes(&p.uncommitted, &p.unnamedSQL, &p.bound)
	codec.Number(c, &p.unnamed, pgUnnamedReused)
	codec.Number(c, &p.unnamedTraits, 255)
	codec.Number(c, &p.traits, 255)
}
