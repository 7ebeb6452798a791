package ordinarydays

import (
	"context"
	"math/bits"
	"slices"
	"sync"
)

// labsAtOnce is the number of trials that run side by side. A trial mostly waits.
const labsAtOnce = 3

// shrinker looks for a simpler trial with the same kind of fault. An attempt takes many seconds, which rules out a shrinker that
// tries one change at a time, such as that of package rapid. But one attempt has room for a hundred variants of a script.
type shrinker struct {
	best         trial
	randomSource randomSource
	// attempt plays a trial, and reports whether the fault has occurred. The suspects are the scripts that had the fault.
	attempt func(trial) (suspects []script, fails bool)
}

// shrink returns the simplest trial that it has seen fail before the context ends.
func (s *shrinker) shrink(ctx context.Context, suspects []script) trial {
	s.adoptFirst(ctx, s.alone(suspects))
	for s.adoptFirst(ctx, s.withFewerScripts()) || s.adoptFirst(ctx, s.withPlainerSetting()) {
	}
	for s.adoptFirst(ctx, s.withFailingVariant(ctx)) {
	}
	for s.adoptFirst(ctx, s.withFewerSteps()) {
	}
	return s.best
}

// adoptFirst makes the first candidate that fails the best trial, and reports whether there is such a candidate.
func (s *shrinker) adoptFirst(ctx context.Context, candidates []trial) bool {
	for batch := range slices.Chunk(candidates, labsAtOnce) {
		if ctx.Err() != nil {
			break
		}
		fails := make([]bool, len(batch))
		var attempts sync.WaitGroup
		for i, candidate := range batch {
			attempts.Go(func() { _, fails[i] = s.attempt(candidate) })
		}
		attempts.Wait()
		if i := slices.Index(fails, true); i >= 0 {
			s.best = batch[i]
			return true
		}
	}
	return false
}

// alone returns a trial for each of the simplest suspects. A suspect may be only the victim of another script.
func (s *shrinker) alone(suspects []script) (candidates []trial) {
	slices.SortStableFunc(suspects, func(a, b script) int { return a.weight() - b.weight() })
	for _, suspect := range suspects[:min(len(suspects), labsAtOnce)] {
		candidates = append(candidates, s.best.with(suspect))
	}
	return candidates
}

func (s *shrinker) withFewerScripts() (candidates []trial) {
	all := s.best.scripts
	if len(all) < 2 {
		return nil
	}
	size := (len(all) + labsAtOnce - 1) / labsAtOnce
	for part := range slices.Chunk(all, size) {
		candidates = append(candidates, s.best.with(part...))
	}
	// A culprit and its victim may be in different parts, so each part is also left out.
	for from := 0; len(all) > 2*size && from < len(all); from += size {
		rest := slices.Concat(all[:from], all[min(from+size, len(all)):])
		candidates = append(candidates, s.best.with(rest...))
	}
	return candidates
}

func (s *shrinker) withPlainerSetting() (candidates []trial) {
	add := func(change func(*trial)) {
		candidate := s.best
		change(&candidate)
		isSame := func(other trial) bool { return other.String() == candidate.String() }
		if !isSame(s.best) && !slices.ContainsFunc(candidates, isSame) {
			candidates = append(candidates, candidate)
		}
	}
	add(func(t *trial) { *t = trial{service: t.service, scripts: t.scripts} })
	add(func(t *trial) { t.wire = nil })
	add(func(t *trial) { t.neighbour = nil })
	add(func(t *trial) { t.event = event{} })
	add(func(t *trial) { t.hasTLS = false })
	add(func(t *trial) { t.hasThirdServer = t.event.strikes("s3") || len(t.event.victims()) > 1 })
	for i := range s.best.wire {
		add(func(t *trial) { t.wire = without(t.wire, i) })
	}
	return candidates
}

// withFailingVariant plays many simpler variants of the only script in one lab.
func (s *shrinker) withFailingVariant(ctx context.Context) []trial {
	if len(s.best.scripts) > 1 || ctx.Err() != nil {
		return nil
	}
	original := s.best.scripts[0]
	variants := make([]script, scriptsPerTrial)
	for i := range variants {
		variants[i] = s.randomSource.simplify(original)
	}
	suspects, _ := s.attempt(s.best.with(variants...))
	return s.alone(slices.DeleteFunc(suspects, func(each script) bool { return each.weight() >= original.weight() }))
}

// withFewerSteps needs a lab for each variant, so it also works for a fault that names no script.
func (s *shrinker) withFewerSteps() (candidates []trial) {
	if len(s.best.scripts) > 1 {
		return nil
	}
	for _, i := range s.randomSource.Perm(len(s.best.scripts[0])) {
		candidates = append(candidates, s.best.with(without(s.best.scripts[0], i)))
	}
	return candidates
}

// simplify removes some steps, and halves some numbers. It keeps the sizes of a server's pieces and of a buffer, because
// smaller ones are not simpler.
func (r randomSource) simplify(s script) (simpler script) {
	rarity := pick(r, 2, 3, 6)
	for _, each := range s {
		if r.oneIn(2*rarity) && !each.verb.isAmong(serverWrites, buffer) {
			each.n, each.m = each.n/2, each.m/pick(r, 1, 2)
		}
		if !r.oneIn(rarity) {
			simpler = append(simpler, each)
		}
	}
	return simpler
}

// weight is lower for a script with fewer steps, and then for a script with smaller numbers.
func (s script) weight() (weight int) {
	for _, each := range s {
		weight += 100 + bits.Len(uint(each.n)) + bits.Len(uint(each.m))
	}
	return weight
}

func without[S ~[]E, E any](list S, i int) S { return slices.Concat(list[:i], list[i+1:]) }
