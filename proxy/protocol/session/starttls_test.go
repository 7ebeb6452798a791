package session

import (
	"testing"

	"sttcp/configs"
)

func TestTerminatedStartTLS(t *testing.T) {
	const hello, start, login = "EHLO c\r\n", "STARTTLS\r\n", "AUTH PLAIN x\r\n"
	const ready, ok = "220 x\r\n", "250 x\r\n"
	plain := loginRules(configs.FramingSMTP)
	rules := NewConfig(&configs.Service{Session: plain.config, TLS: &configs.ServiceTLS{StartTLS: true}})
	turns := []string{"", ready, hello, ok, start, ready, hello, ok, login, "235 x\r\n"}
	checkCases(t, rules, []conversation{{"accepted", turns, AtBoundary, "", []string{"", hello, start, hello, login}}})
	if _, err := Unmarshal(plain, play(rules, turns, atOnce).Marshal()); err == nil {
		t.Error("a service without tls.starttls would replay the login in the clear")
	}
	if got := play(rules, []string{"", ready, start, "454 x\r\n"}, atOnce).Obstacle(); got != refusedTLS {
		t.Errorf("after a refusal, the obstacle is %q", got)
	}
}
