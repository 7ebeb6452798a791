package status

import (
	"fmt"
	"strings"

	"sttcp/proxy/termination/supervisor"
)

// Workers returns the status of the workers, or nil if there are none and none has failed.
func (r *Reporter) Workers() *Workers {
	found := r.reporterInputs.Workers.Survey()
	if len(found.Workers) == 0 && found.Restarts == 0 {
		return nil
	}
	out := &Workers{Restarts: found.Restarts}
	for _, w := range found.Workers {
		state := strings.ToLower(w.Phase.String())
		if w.Err != nil {
			state = "silent"
		}
		out.Processes = append(out.Processes, Worker{PID: w.PID, State: state, Clients: w.Clients})
	}
	return out
}

// workerFindings returns what an operator should know about the workers.
func workerFindings(found supervisor.WorkersStatus) (out []Finding) {
	add := func(kind FindingKind, format string, args ...any) {
		out = append(out, Finding{Kind: kind, Text: fmt.Sprintf(format, args...)})
	}
	if found.Failure != nil {
		cause, _, _ := strings.Cut(found.Failure.Error(), "\n")
		add(WorkerFailed, "the worker for tls and ssh has failed, so new clients are waiting or reaching an older worker: "+
			"%q; see sttcp events", cause)
	}
	for _, w := range found.Workers {
		if w.Err != nil {
			add(WorkerFailed, "%v, so its clients may wait, and its SSH and FTP connections are not shown; it is killed if it hangs", w.Err)
		}
	}
	return out
}
