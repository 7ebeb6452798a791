package configs

// This file rejects keys that have no effect in a service's mode, because an operator who sets such a key expects something that will not
// happen. Defaults and the keys of a profile are never rejected.

// unusedKeys returns the keys of a service that have no effect in a mode. Each text completes "has no effect ...".
func unusedKeys(mode Mode) map[string]string {
	unused := map[string]string{}
	add := func(why string, keys ...string) {
		for _, key := range keys {
			unused[key] = why
		}
	}
	inMode := "in mode " + mode.String()
	const orTwoLegs = "; remove it, or set legs: 2, in which case both servers execute every write"

	if mode != ModeStateful {
		add(inMode+", because only mode stateful uses it; remove it", "serialize_timeout")
	}
	switch mode {
	case ModeForward:
		add(inMode+", where no second server responds"+orTwoLegs, "lag.hold", "boundary", "compare")
	case ModeMoveOnDrain, ModeMove, ModeResume: // masks still apply to the responses of a connection's next server
		add(inMode+", where a connection has no backup"+orTwoLegs, "lag.hold", "boundary")
	case ModeStateful:
		add(inMode+", where each server gets each connection; remove it", "balance", "allbackups", "on_marked_up")
	case ModeFTP, ModeMirrorFTP:
		add("with FTP, where the gateway knows when each write has ended; remove it", "serialize_timeout")
		add("with FTP, where the gateway always repeats the login, the settings and the directory on another server; remove it", "session")
		add("with FTP, where all servers in use must always confirm a write; remove it", "lag.hold")
		add("with FTP, where only the reply codes of writes are compared; remove it", "boundary", "compare")
	case ModeSSH, ModeMirrorSSH:
		add("with ssh, whose channels have their own comparison rules; remove it", "session", "lag.hold", "compare")
	}
	if mode == ModeSSH {
		add(inMode+", where a connection has no backup"+orTwoLegs, "boundary")
	}
	return unused
}

// unused rejects the keys that have no effect on a service.
func (r *ruleChecker) unused(s serviceInFile) {
	for key, why := range unusedKeys(s.Mode()) {
		if r.has(s, key) {
			r.at(s.path+"."+key, "has no effect %s", why)
		}
	}
}
