package clientnet

// Quota shares a resource that cannot be taken back, such as log lines. A client network is given another unit only while it
// has fewer units than remain. One client network can therefore take at most half, and the heaviest is the first to be refused.
type Quota struct {
	Size int // total units for all client networks

	total    int
	heaviest ID
	taken    map[ID]int
}

// Take gives a client network one unit, and reports whether that was possible.
func (q *Quota) Take(id ID) bool {
	if q.taken[id] >= q.Size-q.total {
		return false
	}
	if q.taken == nil {
		q.taken = map[ID]int{}
	}
	q.taken[id]++
	q.total++
	if q.taken[id] > q.taken[q.heaviest] {
		q.heaviest = id
	}
	return true
}

// Heaviest returns the client network that has taken the most units.
func (q *Quota) Heaviest() ID { return q.heaviest }

// IsUnused reports whether no unit has been taken since the last Reset.
func (q *Quota) IsUnused() bool { return q.total == 0 }

// Reset makes all units available again.
func (q *Quota) Reset() { *q = Quota{Size: q.Size} }
