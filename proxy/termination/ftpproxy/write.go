package ftpproxy

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	"sttcp/proxy/support/wait"
	"sttcp/proxy/termination/ftpproxy/mirror"
	"sttcp/proxy/termination/ftpproxy/wire"
)

// transferLagFactor times lag.limit is how far a backup may lag in a transfer, during which it may be waiting for its disk or
// for a file lock.
const transferLagFactor = 16

// writeExecutor carries out the steps of a mirror.Write.
type writeExecutor struct {
	*transferRequest
	session     *session
	lockSets    []lockSet // the oldest first
	unlockOrder func()    // releases the locks of mirror.Order
	end         func()    // returned by IntentLog.BeginWrite
	hasBegun    bool      // the servers have been sent the write's command
	client      *dataConn // the client's data connection if an upload ended gracefully, or nil
	hasFinished bool      // Write.Run returned; only a panic prevents this
}

// lockSet is a set of locks that a write took together.
type lockSet struct {
	names  []string
	unlock func() // it may be called repeatedly and concurrently
}

// write executes a command that may change files.
func (s *session) write(r *transferRequest) wire.Reply {
	for {
		if reply := s.writeInDirectory(r); reply != moved {
			return reply
		}
	}
}

// moved means that another client has renamed the working directory, so that the write needs different locks. It is never sent
// to a client.
const moved wire.Reply = "450 The working directory has a new name."

func (s *session) writeInDirectory(r *transferRequest) wire.Reply {
	nothing := func() {}
	w := &writeExecutor{transferRequest: r, session: s, unlockOrder: nothing, end: nothing}
	defer w.cleanUp()
	reply := mirror.Write{
		Command: r.command, Prefix: r.prefix, User: s.user, Directory: s.directory,
		IsMirrored: s.isMirrored(), LagLimit: s.service.LagLimit(),
	}.Run(w.do)
	w.hasFinished = true
	return reply
}

func (w *writeExecutor) cleanUp() {
	if writers := w.session.sessionStatus.writers.Load(); writers != nil && !w.hasFinished && w.session.isMirrored() {
		_ = w.session.service.KeepOnly(w.session.legsCtx, (*writers)[:1]) // the client receives no reply anyway
	}
	for _, l := range w.session.legs {
		l.closeData()
		if l.owesReply { // only this server began the upload
			l.drop()
		}
	}
	w.client.reset()
	for _, h := range slices.Backward(w.lockSets) { // in reverse, so that the next upload of this path sees no conflict with this one
		h.unlock()
	}
	w.end()
	w.session.sessionStatus.isWriting.Store(false)
	w.session.sessionStatus.writers.Store(nil)
}

func (w *writeExecutor) do(step mirror.Step) (stepResult mirror.StepResult) {
	s, began := w.session, time.Now()
	switch step.Action {
	case mirror.Lock, mirror.Order:
		stepResult.HasFailed = w.lock(step) != nil
	case mirror.Unlock:
		w.unlock(step.Text)
	case mirror.Probe:
		stepResult.HasFailed = !w.areFree(step.Exclusive)
	case mirror.Stamp:
		stepResult.Stamp = s.service.Locks().Stamp(step.Text)
	case mirror.Touch:
		s.service.Locks().Touch(step.Text)
	case mirror.Begin:
		stepResult.HasFailed = w.begin() != nil
	case mirror.Pause:
		stepResult.HasFailed = !wait.Sleep(w.waiting, step.Timeout)
	case mirror.Prepare:
		stepResult.Responses = w.prepare(step.Servers, true)
	case mirror.Doubt:
		for _, server := range step.Servers {
			s.service.ReportDrift(server, step.Text, true)
		}
	case mirror.Keep:
		s.promote(step.Servers[0])
		stepResult.HasFailed = s.service.KeepOnly(s.legsCtx, step.Servers) != nil
	default:
		stepResult = w.doAtServers(step)
	}
	stepResult.Took = time.Since(began)
	return stepResult
}

func (w *writeExecutor) doAtServers(step mirror.Step) (stepResult mirror.StepResult) {
	s := w.session
	var legs []*leg
	for _, server := range step.Servers {
		legs = append(legs, s.legs[server])
	}
	s.sessionStatus.writers.Store(&step.Servers)
	switch lagLimit := s.service.LagLimit(); step.Action {
	case mirror.Open:
		w.hasBegun = true
		defer w.unlockOrder()
		turn := time.AfterFunc(step.Timeout, w.unlockOrder)
		stepResult.Responses = w.open(legs)
		stepResult.HasFailed = !turn.Stop()
	case mirror.Transfer:
		stepResult = w.transfer(legs, step)
	case mirror.Finish:
		stepResult.Responses = w.finish(legs)
	case mirror.Enter:
		stepResult.Responses = s.enterTogether(legs)
	case mirror.Size:
		stepResult.Responses = w.inspect(legs, lagLimit, func(l *leg) wire.Reply { return l.askFinal("SIZE " + step.Text) })
	case mirror.Digest:
		w.unlockOrder()
		stepResult.Responses = w.inspect(legs, transferLagFactor*lagLimit, func(l *leg) wire.Reply { return s.digest(l, step.Text) })
	default:
		stepResult.Responses = w.ask(legs, step)
	}
	stepResult.IsDismissed = !slices.ContainsFunc(legs, func(l *leg) bool { return !l.closingReply.AnnouncesClose() })
	return stepResult
}

// open carries out mirror.Open. vsftpd does not reply until all downloads of the file have ended, and downloads run only on the
// primary. A backup that received the command immediately would truncate its file, and would then wait for the data until its
// timeout.
func (w *writeExecutor) open(legs []*leg) mirror.Responses {
	s, began := w.session, time.Now()
	first := legs[0].ask(w.command.String())
	hasWaited := time.Since(began) > mirror.Fresh
	if hasWaited {
		s.replaceEnded(legs[1:])
	}
	return callSequentially(legs, transferLagFactor*s.service.LagLimit(), func(l *leg) wire.Reply {
		switch {
		case l == legs[0]:
			return first
		case hasWaited && !w.prepareAgain(l):
			return wire.Lost
		}
		return l.ask(w.command.String())
	})
}

// replaceEnded replaces each leg whose server has closed the session.
func (s *session) replaceEnded(legs []*leg) {
	for i, l := range legs {
		inTime := wait.AfterRunning(transferLagFactor*s.service.LagLimit(), l.giveUp)
		l.askFinal("NOOP")
		if inTime() && l.wasClosedByServer() {
			legs[i] = s.legAt(l.server.ID)
		}
	}
}

// prepareAgain repeats the steps before an upload's command, because the server's timeouts may have undone them.
func (w *writeExecutor) prepareAgain(l *leg) (ok bool) {
	l.closeData()
	if !w.prepareLeg(l).IsPositive() || !l.enter(w.session.directory).IsPositive() && usesDirectory(w.command) {
		return false
	}
	return w.prefix.Verb == "" || l.askFinal(w.prefix.String()).IsPositive()
}

// ask carries out mirror.Ask.
func (w *writeExecutor) ask(legs []*leg, step mirror.Step) mirror.Responses {
	w.hasBegun = true
	for _, l := range legs {
		l.send(step.Text)
	}
	if areAllSilent(legs, step.Timeout) {
		w.unlockOrder()
	}
	return callSequentially(legs, w.session.service.LagLimit(), (*leg).finalReply)
}

// areAllSilent waits for the primary's reply, but does not consume it. It reports whether no server has replied in time.
func areAllSilent(legs []*leg, timeout time.Duration) bool {
	deadline := time.Now().Add(timeout)
	for _, l := range legs {
		if !l.isOpen() {
			return false
		}
		l.control.next() // a backup's reply must be read while the primary is silent
	}
	return !slices.ContainsFunc(legs, func(l *leg) bool { return l.control.hasMessageBy(deadline) })
}

// enterTogether carries out mirror.Enter. It asks the primary, because another client may have renamed the directory.
func (s *session) enterTogether(legs []*leg) mirror.Responses {
	if primary := legs[0]; primary.directory == s.directory {
		if len(legs) == 1 {
			return mirror.Responses{{Server: primary.server.ID, Reply: accepted}}
		}
		primary.locate()
		if primary.directory != "" && primary.directory != s.directory {
			s.directory = primary.directory
			return mirror.Responses{{Server: primary.server.ID, Reply: moved}}
		}
	}
	return broadcast(legs, s.service.LagLimit(), "CWD "+s.directory, func(l *leg) wire.Reply {
		reply := l.finalReply()
		if reply.IsPositive() {
			l.directory = s.directory
		}
		return reply
	})
}

// lock carries out mirror.Lock and mirror.Order.
func (w *writeExecutor) lock(step mirror.Step) error {
	ctx := w.waiting
	if w.hasBegun { // the servers' files must be reconciled even if the client has disconnected
		ctx = w.session.legsCtx
	}
	if step.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, step.Timeout)
		defer cancel()
	}
	unlock, err := w.lockAtMachines(ctx, step.Exclusive, step.Shared)
	if err != nil {
		return err
	}
	unlock = sync.OnceFunc(unlock)
	w.lockSets = append(w.lockSets, lockSet{slices.Concat(step.Exclusive, step.Shared), unlock})
	if step.Action == mirror.Order {
		w.unlockOrder = unlock
	}
	return nil
}

// lockAtMachines takes the locks for each machine of the service, so that they also apply to other services with the same files.
func (w *writeExecutor) lockAtMachines(ctx context.Context, exclusive, shared []string) (unlock func(), err error) {
	servers, _ := w.session.service.Servers()
	atMachines := func(names []string) (all []string) {
		for _, server := range servers {
			for _, name := range names {
				all = append(all, server.Address.String()+" "+name)
			}
		}
		return all
	}
	return w.session.service.Locks().LockAll(ctx, atMachines(exclusive), atMachines(shared))
}

// areFree carries out mirror.Probe.
func (w *writeExecutor) areFree(names []string) bool {
	ended, cancel := context.WithCancel(w.ctx)
	cancel()
	unlock, err := w.lockAtMachines(ended, names, nil)
	if err == nil {
		unlock()
	}
	return err == nil
}

// unlock carries out mirror.Unlock.
func (w *writeExecutor) unlock(name string) {
	if i := slices.IndexFunc(w.lockSets, func(h lockSet) bool { return slices.Contains(h.names, name) }); i >= 0 {
		w.lockSets[i].unlock()
		w.lockSets = slices.Delete(w.lockSets, i, i+1)
	}
}

func (w *writeExecutor) begin() error {
	end, err := w.session.service.BeginWrite(w.waiting)
	if err == nil {
		w.end = end
		w.session.sessionStatus.isWriting.Store(true)
	}
	return err
}

// prepare carries out mirror.Prepare. With one leg, it prepares only the first server that works. With mayRepeat, it replaces
// the legs that turn out to have ended.
func (w *writeExecutor) prepare(servers []uint16, mayRepeat bool) mirror.Responses {
	s := w.session
	if !s.isMirrored() {
		reply := s.atPrimary(w.prepareLeg)
		return mirror.Responses{{Server: s.order[0], Reply: reply}}
	}
	if servers == nil {
		servers = s.usable()
	}
	var legs, old []*leg
	for _, server := range servers {
		l := s.legAt(server)
		legs = append(legs, l)
		if l.isOpen() {
			old = append(old, l)
		}
	}
	responses := callSequentially(legs, s.service.LagLimit(), w.prepareLeg)
	if mayRepeat && slices.ContainsFunc(old, (*leg).wasClosedByServer) {
		return w.prepare(servers, false)
	}
	return responses
}

func (w *writeExecutor) prepareLeg(l *leg) wire.Reply {
	if reply := l.catchUp(w.session.journal); !reply.IsPositive() {
		return reply
	}
	if time.Since(l.repliedAt) > mirror.Fresh {
		l.closeData()
		if l.askFinal("NOOP") == wire.Lost {
			return wire.Lost
		}
	}
	if w.command.Kind() != wire.Upload {
		l.closeData() // an unknown command might use it
		return accepted
	}
	reply := l.openData()
	if reply == unreachable && w.session.isMirrored() { // the other server can take the upload
		l.giveUp()
		return wire.Lost
	}
	return reply
}

// inspect is like callSequentially, for a query about one of the write's files. It uses binary mode (TYPE I), because some
// servers refuse SIZE in ASCII mode.
func (w *writeExecutor) inspect(legs []*leg, lagLimit time.Duration, ask func(*leg) wire.Reply) mirror.Responses {
	s := w.session
	image := wire.Command{Verb: "TYPE", Argument: "I"}
	hasType := s.journal.indexOf(image) >= 0
	if !hasType && !w.hasBegun { // the upload needs the server's default type, which only a new leg would restore
		return callSequentially(legs, lagLimit, ask)
	}
	if w.hasBegun { // vsftpd ends the session after some errors, and after an upload that waited a long time
		s.replaceEnded(legs)
	}
	// All servers open the file at once, because another user may delete it while the primary sends it.
	return callConcurrently(legs, lagLimit, func(l *leg) wire.Reply {
		if !l.catchUp(s.journal).IsPositive() || !l.enter(s.directory).IsPositive() && usesDirectory(w.command) {
			return wire.Lost
		}
		if !slices.Contains(l.applied, image) {
			l.apply(image)
		}
		reply := ask(l)
		if hasType {
			l.catchUp(s.journal)
		} else {
			l.drop()
		}
		return reply
	})
}

// digest carries out mirror.Digest at one server.
func (s *session) digest(l *leg, file string) wire.Reply {
	defer l.closeData()
	if reply := l.openData(); !reply.IsPositive() {
		return reply
	}
	if reply := l.ask("RETR " + file); reply.Class() != wire.Preliminary {
		return reply
	}
	s.encryptData(l, true)
	sum := sha256.New()
	reply := l.receiveFile(func(data []byte) bool {
		sum.Write(data)
		return true
	})
	if !reply.IsPositive() {
		return reply
	}
	return wire.Reply(fmt.Sprintf("213 %x", sum.Sum(nil)))
}
