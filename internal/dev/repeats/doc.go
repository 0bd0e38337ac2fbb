// Package repeats tests that handlers which run again append nothing twice, on whole nodes: a ledger of
// deposits through random disturbances, a year of a timer that renews itself, and replays of changed handlers.
package repeats
