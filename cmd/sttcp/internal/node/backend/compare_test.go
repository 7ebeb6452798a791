package backend

import (
	"strings"
	"testing"
)

func TestCompareNamesTheActiveGateway(t *testing.T) {
	_, err := clustered(newFakeCluster()).Compare(t.Context(), "web")
	if err == nil || !strings.Contains(err.Error(), "run the command on g2") {
		t.Errorf("got %v", err)
	}
}
