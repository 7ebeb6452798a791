package backend

import (
	"strings"
	"testing"

	"sttcp/cmd/admin"
)

func TestCompareNamesTheActiveGateway(t *testing.T) {
	_, err := clustered(newFakeCluster()).Compare(admin.CompareRequest{Service: "web"})
	if err == nil || !strings.Contains(err.Error(), "run the command on g2") {
		t.Errorf("got %v", err)
	}
}
