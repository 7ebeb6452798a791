package hangs

import "sttcp/proxy/servers"

// The table holds this rule: a server hangs if a client has waited lag.limit for it, its program has shown no sign of life in that
// time or within a second of a question, and another server's program has. A program that reacts to the question, but leaves a
// request unanswered, gets 16 times lag.limit.
//
// A change of the rule that cures one side of a row tends to break the other side, so change a cell only on purpose.

// row is a pair of situations that look the same to a waiting client. The program under suspicion works only in the innocent one.
type row struct {
	name             string
	limit            string // the service's key `lag`
	oneWorkerLimit   string // replaces limit in the columns with one worker
	hasFullPool      bool   // two clients take all workers
	innocent, guilty side
}

type side struct {
	situation situation
	outcomes  outcomes
}

type outcomes map[column]outcome

// outcome is what a cell expects. A server is only `up` if it has never had another state.
type outcome struct {
	client          result
	primary, backup servers.State
}

const up, down, stale, diverged = servers.Up, servers.Down, servers.Stale, servers.Diverged

type column struct{ isStateful, hasOneWorker bool }

var (
	statelessMany = column{}
	statelessOne  = column{hasOneWorker: true}
	statefulMany  = column{isStateful: true}
	statefulOne   = column{isStateful: true, hasOneWorker: true}
)

const (
	usualLimit   = "lag: {limit: 3s}"
	shortLimit   = "lag: {limit: 1s}" // for the rows that wait 16 times as long
	defaultLimit = "lag: {}"          // 2 s, or 10 s if the service is stateful, or the wait that the gateway has learned
)

// table has the pair of the short form in its first row.
var table = []row{
	{
		// The primary reacts to the question. A single worker cannot react: see the rows "busy worker".
		name: "slow primary", limit: usualLimit,
		innocent: side{request(slow, broken), outcomes{
			statelessMany: {served, up, up},
			statefulMany:  {served, up, diverged},
		}},
		guilty: side{request(stopped, quick), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// No worker is free for the question, but the responses to the other client show life. That needs a second worker.
		name: "full pool", limit: usualLimit, hasFullPool: true,
		innocent: side{besideOtherClient(request(slow, broken)), outcomes{
			statelessMany: {served, up, up},
			statefulMany:  {served, up, diverged},
		}},
		guilty: side{besideOtherClient(request(stopped, quick)), outcomes{
			statelessMany: {served, down, up},
			statefulMany:  {served, stale, up},
		}},
	},
	{
		// A single worker is deaf while it works, so its very first slow request looks like a hang.
		name: "busy worker, first time", limit: defaultLimit,
		innocent: side{request(slowest, broken), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {misled, down, up},
			statefulMany:  {served, up, diverged},
			statefulOne:   {misled, stale, up},
		}},
		guilty: side{request(stopped, quick), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// The gateway waits three times as long as the slowest response so far. The price is a longer pause on the guilty side.
		name: "busy worker, learned wait", limit: defaultLimit,
		innocent: side{afterSlowResponse(request(slower, broken)), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {served, up, up},
			statefulMany:  {served, up, diverged},
			statefulOne:   {served, up, diverged},
		}},
		guilty: side{afterSlowResponse(request(stopped, quick)), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// The gateway learns no wait if the operator has written a limit.
		name: "busy worker, written limit", limit: usualLimit,
		innocent: side{afterSlowResponse(request(slower, broken)), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {misled, down, up},
			statefulMany:  {served, up, diverged},
			statefulOne:   {misled, stale, up},
		}},
		guilty: side{afterSlowResponse(request(stopped, quick)), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// A long job differs from stuck handlers only in that it ends, so both are replaced after 16 times the limit.
		name: "long job", limit: shortLimit,
		innocent: side{request(slowest, broken), outcomes{
			statelessMany: {misled, down, up},
			statelessOne:  {misled, down, up},
			statefulMany:  {misled, stale, up},
			statefulOne:   {misled, stale, up},
		}},
		guilty: side{request(stuck, quick), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// A server that responds to another client does not hang. A stateless connection fails over alone, but a stateful one cannot.
		// A single worker has no other client.
		name: "long job among quick ones", limit: shortLimit,
		innocent: side{besideOtherClient(request(slowest, broken)), outcomes{
			statelessMany: {misled, up, up},
			statefulMany:  {served, up, diverged},
		}},
		guilty: side{besideOtherClient(request(stuck, quick)), outcomes{
			statelessMany: {served, up, up},
			statefulMany:  {waits, up, up},
		}},
	},
	{
		// With many workers both servers react. A single worker that awaits input is as deaf as a stopped one, so neither server
		// reacts on either side. A stopped stateful backup is then dropped only after 16 times the limit.
		name: "paused upload", limit: usualLimit, oneWorkerLimit: shortLimit,
		innocent: side{bothPauseUpload("sleep 8s"), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {served, up, up},
			statefulMany:  {served, up, up},
			statefulOne:   {served, up, up},
		}},
		guilty: side{backupStopsInUpload, outcomes{
			statelessMany: {served, up, down},
			statelessOne:  {served, up, down},
			statefulMany:  {served, up, stale},
			statefulOne:   {served, up, stale},
		}},
	},
	{
		// If both programs are stopped, neither is the better one. A backup whose only worker awaits input cannot show life either.
		// The primary is then replaced only after 16 times the limit.
		name: "stopped upload", limit: usualLimit, oneWorkerLimit: shortLimit,
		innocent: side{bothPauseUpload(stopped), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {served, up, up},
			statefulMany:  {served, up, up},
			statefulOne:   {served, up, up},
		}},
		guilty: side{primaryStopsInUpload, outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// A client cannot make a healthy server count as hung, and cannot hide a hung server.
		name: "lossy client", limit: usualLimit,
		innocent: side{lossyDownload(wholeDownload), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {served, up, up},
			statefulMany:  {served, up, up},
			statefulOne:   {served, up, up},
		}},
		guilty: side{lossyDownload(stoppedDownload), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		name: "odd client", limit: usualLimit,
		innocent: side{sendsWithoutReading(wholeDownload), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {served, up, up},
			statefulMany:  {served, up, up},
			statefulOne:   {served, up, up},
		}},
		guilty: side{sendsWithoutReading(stoppedDownload), outcomes{
			statelessMany: {served, down, up},
			statelessOne:  {served, down, up},
			statefulMany:  {served, stale, up},
			statefulOne:   {served, stale, up},
		}},
	},
	{
		// A backup's reset counts only if the primary lives. A stateless backup just loses its leg, so nobody is under suspicion.
		name: "idle reset", limit: usualLimit,
		innocent: side{primaryAwaitsInput, outcomes{
			statefulMany: {served, up, stale},
			statefulOne:  {served, up, stale},
		}},
		guilty: side{primaryStopsWhileIdle, outcomes{
			statefulMany: {reset, stale, up},
			statefulOne:  {reset, stale, up},
		}},
	},
	{
		// The reset replaces the close that a direct connection would have shown. A stateful primary's close reaches the client at
		// once, so no request is left to the backup.
		name: "idle close", limit: usualLimit,
		innocent: side{afterPrimaryCloses(quick, slower), outcomes{
			statelessMany: {served, up, up},
			statelessOne:  {reset, up, down},
		}},
		guilty: side{afterPrimaryCloses("answer, stop", quick), outcomes{
			statelessMany: {reset, up, down},
			statelessOne:  {reset, up, down},
		}},
	},
	{
		// Both servers refuse the input, and the backup leaves one byte unread. Or the primary confirms a job by its close, and the
		// backup drops that job. The packets are the same, so a stateful backup loses its right to take over in both cases.
		name: "unread input", limit: usualLimit,
		innocent: side{backupLeavesUnread(1), outcomes{
			statelessMany: {closed, up, up},
			statelessOne:  {closed, up, up},
			statefulMany:  {closed, up, diverged},
			statefulOne:   {closed, up, diverged},
		}},
		guilty: side{backupLeavesUnread(jobSize), outcomes{
			statelessMany: {closed, up, up},
			statelessOne:  {closed, up, up},
			statefulMany:  {closed, up, diverged},
			statefulOne:   {closed, up, diverged},
		}},
	},
}
