package login

import (
	"net"
	"time"
)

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

// TolerateOutage sets how long a login with two legs waits for a server that is down.
func (a *Acceptor) TolerateOutage(d time.Duration) { a.shortOutage = d }

// GiveUpAtOnce makes a login fail when a server has turned it away twice.
func (a *Acceptor) GiveUpAtOnce() { a.busyTimeout = 0 }

// WaitForAlgorithms sets how long the gateway waits for a client's algorithms, whatever the processor has.
func (a *Acceptor) WaitForAlgorithms(limit time.Duration) { a.offerTimeout = limit }

// OfferedBy returns the algorithms that a server offers to a client which sends only its version.
func OfferedBy(server net.Conn) ([]string, error) {
	var offer keyExchangeInit
	err := offer.request(server)
	return offer.names(), err
}
