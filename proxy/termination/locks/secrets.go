package locks

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"
)

// The file also holds a random secret for each of the last days, after the stamps. A day's slot has the secret and then the number
// of the day, so the secret is complete when a reader without a lock sees the number.
const (
	secretDays  = 8 // a TLS session ticket is valid for seven days
	secretSize  = 32
	slotSize    = secretSize + 8
	secretsAt   = stamps * stampSize
	secretsSize = secretDays * slotSize
)

// Secret is a random value that all workers know.
type Secret [secretSize]byte

// Secrets returns the secret of the given day, followed by those of the week before it. The first worker that needs a day's secret
// creates it. It overwrites the oldest secret, so that a later theft of the file does not reveal older traffic.
func (t *Table) Secrets(ctx context.Context, now time.Time) ([]Secret, error) {
	today := uint64(now.Unix()/(24*60*60)) + secretDays // an unused slot has day 0, even if the clock is not set
	if all, err := t.readSecrets(today); err != nil || all != nil {
		return all, err
	}
	unlock, err := t.LockAll(ctx, []string{"secrets"}, nil)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if all, err := t.readSecrets(today); err != nil || all != nil {
		return all, err
	}
	slot := make([]byte, secretSize, slotSize)
	_, _ = rand.Read(slot) // it never fails
	if _, err := t.file.WriteAt(binary.NativeEndian.AppendUint64(slot, today), secretsAt+slotOf(today)); err != nil {
		return nil, fmt.Errorf("store a secret: %w", err)
	}
	return t.readSecrets(today)
}

// readSecrets returns the result of Secrets, or nil if there is no secret for today.
func (t *Table) readSecrets(today uint64) (all []Secret, err error) {
	slots := make([]byte, secretsSize)
	if _, err := t.file.ReadAt(slots, secretsAt); err != nil {
		return nil, fmt.Errorf("read the secrets: %w", err)
	}
	for age := range uint64(secretDays) {
		slot := slots[slotOf(today-age):]
		if binary.NativeEndian.Uint64(slot[secretSize:]) == today-age {
			all = append(all, Secret(slot))
		} else if age == 0 {
			break
		}
	}
	return all, nil
}

func slotOf(day uint64) int64 { return int64(day % secretDays * slotSize) }
