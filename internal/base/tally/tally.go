// Package tally names a set of events by their number and the sum of their ids' hashes.
//
// The order of the events does not matter, so a rebuilt stream arrives at the tally of the old one.
package tally

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
)

// Tally stands for a set of events. Two different sets have the same one with a chance of 1 in 2^64.
type Tally struct {
	Count int64 `json:"count"`
	Hash  int64 `json:"hash"`
}

// Of returns the tally of one event. Tallies are stored and published, so it must never change.
func Of(eventID string) Tally {
	sum := sha256.Sum256([]byte(eventID))
	return Tally{Count: 1, Hash: int64(binary.BigEndian.Uint64(sum[:]))}
}

// Empty returns the tally of a log that has published nothing. It differs from log to log.
func Empty(logID string) Tally { return Tally{Hash: Of(logID).Hash} }

// Plus returns the tally of both sets together.
func (t Tally) Plus(u Tally) Tally { return Tally{t.Count + u.Count, t.Hash + u.Hash} }

// Minus returns the tally of t without its subset u.
func (t Tally) Minus(u Tally) Tally { return Tally{t.Count - u.Count, t.Hash - u.Hash} }

func (t Tally) String() string {
	return strconv.FormatInt(t.Count, 10) + ":" + strconv.FormatUint(uint64(t.Hash), 16)
}

// Parse reverses String.
func Parse(text string) (t Tally, ok bool) {
	countText, hashText, _ := strings.Cut(text, ":")
	count, countErr := strconv.ParseInt(countText, 10, 64)
	hash, hashErr := strconv.ParseUint(hashText, 16, 64)
	return Tally{count, int64(hash)}, countErr == nil && hashErr == nil
}
