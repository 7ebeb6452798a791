package lease

// Support is what the voters' recent replies say about a candidate's chance to get the lease. It gives no right to the lease, because a
// restart may undo a promise that is not on disk.
type Support uint8

const (
	NoMajority  Support = iota // too many voters are silent, or refuse
	Promised                   // a majority has promised the candidate's ballot
	AwaitsDisks                // as Promised, and so many voters are still writing that no other node could get the lease either
)

// heardPromise is a reply in which a voter has promised the ballot that the candidate asked for.
type heardPromise struct {
	at        int64 // when the candidate handled the reply, which may have waited unread for longer than a lease
	isWriting bool  // the ballot, or the elected candidate's value, is not on the voter's disk yet
}

func (c *Candidate) recordPromise(now int64, node string, a Reply) {
	if a.Promised != a.Ballot {
		return
	}
	lacksValue := c.phase == Elected && newest(a.Values).Ballot != c.ballot
	c.promises[node] = heardPromise{at: now, isWriting: a.Granted == 0 || lacksValue}
}

// Support returns the support in the replies that the candidate has handled after the given time.
func (c *Candidate) Support(since int64) Support {
	voters := c.Voters()
	var promised, writing int
	for _, node := range voters {
		if p, exists := c.promises[node]; exists && p.at > since {
			promised++
			if p.isWriting {
				writing++
			}
		}
	}
	switch {
	case promised < majority(voters):
		return NoMajority
	case len(voters)-writing < majority(voters):
		return AwaitsDisks
	}
	return Promised
}
