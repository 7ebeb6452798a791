package login

import "time"

// For the tests with a real sshd. They are in package login_test, because package rig imports this one.

const (
	MaxIdlers     = maxIdlers
	MaxLoginBytes = maxLoginBytes
	GuessBurst    = guessBurst
	FlagTouched   = flagTouched
)

var NewSecurityKey = newSecurityKey

// IdleAtOnce makes each wait for a client count as idle.
func (a *Acceptor) IdleAtOnce() { a.pendingLogins.after = 0 }

// FreezeGuesses stops the clock by which client networks regain guesses.
func (a *Acceptor) FreezeGuesses() {
	now := a.passwordLimiter.now()
	a.passwordLimiter.now = func() time.Time { return now }
}

// GiveUpAtOnce makes a login fail when a server has turned it away twice.
func (a *Acceptor) GiveUpAtOnce() { a.busyTimeout = 0 }
