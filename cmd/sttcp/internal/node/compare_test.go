package node

import (
	"strings"
	"testing"
)

func TestCompareNamesTheActiveGateway(t *testing.T) {
	_, err := clustered(t, newFakeCluster()).Compare("web", nil)
	if err == nil || !strings.Contains(err.Error(), "run the command on g2") {
		t.Errorf("got %v", err)
	}
}
