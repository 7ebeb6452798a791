package ftpproxy

import (
	"slices"

	"sttcp/proxy/support/ascii"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// maxSettings limits the number of commands in a journal.
const maxSettings = 32

// commandJournal contains the commands that a server must receive before it can serve a session, in order: AUTH, the login, and
// the latest value of each setting.
type commandJournal []wire.Command

// indexOf returns the index of the command that c would replace, or -1.
func (j *commandJournal) indexOf(c wire.Command) int {
	hasSubcommand := c.Verb == "OPTS" || c.Verb == "SITE"
	return slices.IndexFunc(*j, func(old wire.Command) bool {
		return old.Verb == c.Verb && (!hasSubcommand || old.Subcommand() == c.Subcommand())
	})
}

func (j *commandJournal) hasRoomFor(c wire.Command) bool {
	return len(*j) < maxSettings || j.indexOf(c) >= 0
}

// keep adds a command, or replaces the previous value of its setting. SITE UMASK without a value only queries the value.
func (j *commandJournal) keep(c wire.Command) {
	isQuestion := c.Verb == "SITE" && len(ascii.Fields(c.Argument)) == 1
	switch i := j.indexOf(c); {
	case isQuestion:
	case i >= 0:
		(*j)[i] = c
	default:
		*j = append(*j, c)
	}
}

// keepDefault adds a command, unless the client has chosen a value for its setting.
func (j *commandJournal) keepDefault(c wire.Command) {
	if j.indexOf(c) < 0 {
		j.keep(c)
	}
}

func (j *commandJournal) removeLogin() {
	*j = slices.DeleteFunc(*j, func(c wire.Command) bool { return c.Kind() == wire.Login })
}
