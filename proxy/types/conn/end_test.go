package conn

import (
	"os"
	"strings"
	"testing"
)

// TestEndsAreExplained checks that docs/MONITORING.md explains each reason why a connection can end.
func TestEndsAreExplained(t *testing.T) {
	text, err := os.ReadFile("../../../docs/MONITORING.md")
	if err != nil {
		t.Fatal(err)
	}
	for first, last := range map[EndReason]EndReason{EndClientClosed: EndRecoveryTimeout, EndRequestLost: EndBadRequest} {
		for end := first; end <= last; end++ {
			name := end.String()
			if name == "" || EndNamed(name) != end || !strings.Contains(string(text), "`"+name+"`") {
				t.Errorf("end %d has no name of its own that docs/MONITORING.md explains: %q", end, name)
			}
		}
	}
	if got := EndNamed("of a later build"); got != EndInternalError {
		t.Errorf("an unknown name gives %v", got)
	}
}
