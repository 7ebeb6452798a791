package session

import (
	"bytes"
	"regexp"
	"strings"
	"unicode/utf8"

	"sttcp/proxy/protocol/codec"
)

// sqlTraits is a bit set of the effects that an SQL text may have on the session, judged by its keywords.
type sqlTraits = byte

const (
	sqlSetsSession  sqlTraits = 1 << iota // a SET that may outlast the transaction, or a RESET
	sqlSetsLocal                          // SET LOCAL or SET TRANSACTION
	sqlLocks                              // an advisory lock of the session
	sqlTemporary                          // a temporary object
	sqlHoldsCursor                        // WITH HOLD
	sqlCallsSetter                        // a function or an UPDATE that may change the session
	sqlAboutSession                       // the first word is that of a statement whose text the framer needs
	sqlHasWord
)

const (
	sqlWordSize  = 32  // more than the length of any word that sqlScanner knows
	sqlMaxIndent = 200 // after more white space, a first word does not give sqlAboutSession
)

// sqlScanner finds the traits of an SQL text that arrives in pieces. It deliberately scans string literals and comments too.
// That can give false positives, but no quoting can hide a keyword, not even in the body of a function.
type sqlScanner struct {
	traits   sqlTraits
	word     []byte      // the current one, in capitals
	previous sqlPrevious // the word before it
	lastByte byte
	indent   int  // bytes before the first word
	updates  bool // the text has had the word UPDATE

	// What has come since the previous word.
	afterSymbol  bool // anything but white space
	afterComment bool // what may be the end of a comment
	hasDashes    bool // the text has had a "--", so any line may end in a comment
}

// sqlPrevious is a word that gives the next one a meaning.
type sqlPrevious uint8

const (
	sqlAfterOther sqlPrevious = iota
	sqlAfterSet
	sqlAfterWith
	sqlAfterU      // as in U&"..."
	sqlAfterCreate // or another word that can precede TEMPORARY
)

func (q *sqlScanner) write(text []byte) {
	for _, b := range text {
		isDigitInWord := '0' <= b && b <= '9' && len(q.word) > 0
		if isLetter(b) || b == '_' || isDigitInWord {
			if len(q.word) < sqlWordSize {
				q.word = append(q.word, capital(b))
			}
		} else {
			q.readSeparator(b)
		}
		q.lastByte = b
	}
}

func (q *sqlScanner) readSeparator(b byte) {
	isSpace := b == ' ' || '\t' <= b && b <= '\r'
	if len(q.word) > 0 {
		q.endWord(isSpace)
	}
	if q.traits&sqlHasWord == 0 {
		q.indent++
	}
	endsBlockComment := q.lastByte == '*' && b == '/'
	endsLineComment := q.hasDashes && (b == '\n' || b == '\r')
	q.afterSymbol = q.afterSymbol || !isSpace
	q.afterComment = q.afterComment || endsBlockComment || endsLineComment
	q.hasDashes = q.hasDashes || q.lastByte == '-' && b == '-'
	if beginsEscapedName := q.lastByte == '&' && b == '"' && q.previous == sqlAfterU; beginsEscapedName { // it can spell any name
		q.traits |= sqlCallsSetter
	}
}

func (q *sqlScanner) endWord(beforeSpace bool) {
	if q.traits&sqlHasWord == 0 && !q.afterSymbol && q.indent <= sqlMaxIndent {
		switch string(q.word) {
		case "SET", "RESET", "PREPARE", "DEALLOCATE", "UNLISTEN":
			q.traits |= sqlAboutSession
		}
	}
	if q.previous == sqlAfterSet {
		isLocal := string(q.word) == "LOCAL" || string(q.word) == "TRANSACTION"
		if isLocal && beforeSpace && !q.afterSymbol {
			q.traits |= sqlSetsLocal
		} else {
			q.traits |= sqlSetsSession
		}
	}
	q.traits |= sqlHasWord | q.traitsOfWord()
	q.updates = q.updates || string(q.word) == "UPDATE"
	switch string(q.word) {
	case "SET":
		q.previous = sqlAfterSet
	case "WITH":
		q.previous = sqlAfterWith
	case "U":
		q.previous = sqlAfterU
	case "CREATE", "REPLACE", "GLOBAL", "LOCAL", "INTO":
		q.previous = sqlAfterCreate
	default:
		q.previous = sqlAfterOther
	}
	q.word = q.word[:0]
	q.afterSymbol = false
	q.afterComment = false
}

func (q *sqlScanner) traitsOfWord() sqlTraits {
	switch string(q.word) {
	case "RESET":
		return sqlSetsSession
	case "PG_ADVISORY_LOCK", "PG_ADVISORY_LOCK_SHARED", "PG_TRY_ADVISORY_LOCK", "PG_TRY_ADVISORY_LOCK_SHARED":
		return sqlLocks
	case "SET_CONFIG", "SETSEED", "DBLINK_CONNECT", "DBLINK_CONNECT_U", "SET_LIMIT":
		return sqlCallsSetter
	case "PG_SETTINGS": // an UPDATE of this view is a SET
		if q.updates {
			return sqlCallsSetter
		}
	case "TEMP", "TEMPORARY":
		if q.mayFollow(sqlAfterCreate) {
			return sqlTemporary
		}
	case "HOLD":
		if q.mayFollow(sqlAfterWith) {
			return sqlHoldsCursor
		}
	}
	if string(q.word) == "PG_TEMP" || bytes.HasPrefix(q.word, []byte("PG_TEMP_")) { // the schema's real name has a number
		return sqlTemporary
	}
	return 0
}

func (q *sqlScanner) mayFollow(word sqlPrevious) bool {
	return q.afterComment || q.previous == word && !q.afterSymbol
}

// end returns the traits of the text, and prepares for the next one.
func (q *sqlScanner) end() sqlTraits {
	q.readSeparator(0)
	traits := q.traits
	if q.previous == sqlAfterSet {
		traits |= sqlSetsSession
	}
	*q = sqlScanner{word: emptied(q.word[:cap(q.word)])}
	return traits
}

func (q *sqlScanner) transcode(c *codec.Codec) {
	codec.Number(c, &q.traits, 255)
	codec.Number(c, &q.lastByte, 255)
	codec.Number(c, &q.previous, sqlAfterCreate)
	c.Bytes(&q.word)
	c.Int(&q.indent)
	c.Bool(&q.afterSymbol, &q.afterComment, &q.hasDashes, &q.updates)
}

const sqlName = `(\w+|"[^"]+")`

var (
	sqlPrepare     = regexp.MustCompile(`(?i)^\s*PREPARE\s+` + sqlName + `[\s(]`)
	sqlDeallocate  = regexp.MustCompile(`(?i)^\s*DEALLOCATE\s+(?:PREPARE\s+)?` + sqlName + `[\s;]*$`)
	sqlUnlistenAll = regexp.MustCompile(`(?i)^\s*UNLISTEN\s*\*[\s;]*$`)
	sqlAssignment  = regexp.MustCompile(`(?i)^\s*SET\s+(?:SESSION\s+)?([\w.]+)(?:\s*=|\s+TO\s)[^;]*[\s;]*$`)
	sqlQuote       = regexp.MustCompile(`'|\$(?:[^\d\s$][^\s$]*)?\$`) // the beginning of a literal
	// The effect of these depends on the moment.
	sqlMomentary = regexp.MustCompile(`(?i)\b(?:CURRENT|SEED)\b`)
	// These settings decide how the server reads a literal.
	sqlLiteralSetting = regexp.MustCompile(`(?i)ZONE|STYLE|STRINGS|ENCODING|NAMES|ARRAY_NULLS|MONETARY|XML|RESET\s+ALL`)
)

// dependsOnSettings reports whether the value of a SET can depend on earlier ones: on client_encoding, on
// standard_conforming_strings, or on search_path.
func dependsOnSettings(text []byte) bool {
	isASCII := utf8.RuneCount(text) == len(text) && utf8.Valid(text)
	return !isASCII || bytes.Contains(text, []byte(`\`)) || bytes.Contains(bytes.ToLower(text), []byte("default_text_search_config"))
}

// statementName returns the name of the prepared statement in a text that matches sqlPrepare or sqlDeallocate.
func statementName(statement *regexp.Regexp, text []byte) (name []byte, ok bool) {
	match := statement.FindSubmatch(text)
	switch {
	case match == nil:
		return nil, false
	case match[1][0] == '"':
		return bytes.Trim(match[1], `"`), true
	}
	return bytes.ToLower(match[1]), true
}

// hasFixedStatements reports whether a text consists of the same statements under all settings. Whether a backslash
// hides a quote, and so a semicolon, depends on standard_conforming_strings and client_encoding.
func hasFixedStatements(text []byte) bool {
	return !bytes.Contains(text, []byte(`\`)) || !bytes.Contains(bytes.TrimRight(text, "; \t\r\n"), []byte(";"))
}

// settingName returns the journal's key for a text of SET and RESET statements: the name of the setting, or else the whole
// text. A later text with the same key overrides this text.
func settingName(text []byte) string {
	if match := sqlAssignment.FindSubmatch(text); match != nil {
		// DateStyle has two parts, and a SET may change only one.
		if name := strings.ToLower(string(match[1])); name != "datestyle" {
			return name
		}
	}
	return string(text)
}
