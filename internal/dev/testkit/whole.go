package testkit

import (
	"cmp"
	"maps"
	"os"
	"slices"
	"testing"
)

// Whole reports whether long tests run to their full length: where the variable CI is set,
// as .ci/run does. They take a sample elsewhere, and with CI=samples, which is for slow
// environments such as the race detector and emulators.
func Whole() bool { return isCI() && os.Getenv("CI") != "samples" }

func isCI() bool { return os.Getenv("CI") != "" }

// OnlyInCI skips a costly test unless the variable CI is set. A cheaper test must cover the same
// feature. Unlike OnlyWhole, it lets the test run with CI=samples.
func OnlyInCI(t testing.TB) {
	t.Helper()
	if !isCI() {
		RunsElsewhere(t, "it is costly; CI=true runs it")
	}
}

// Sized returns whole where tests run to their full length, and else sample.
func Sized[T any](sample, whole T) T {
	if Whole() {
		return whole
	}
	return sample
}

// OnlyWhole skips a long test that has no shorter form, unless tests run to their full length.
func OnlyWhole(t testing.TB) {
	t.Helper()
	if !Whole() {
		RunsElsewhere(t, "it is long; CI=true runs it")
	}
}

// Sample returns all cases of a long table where tests run to their full length, and else every third.
// Which third depends on the seed.
func Sample[T any](cases []T) []T { return SampleEvery(3, cases) }

// SampleEvery is like Sample, but takes every nth case. It is for tables whose cases are expensive.
func SampleEvery[T any](n int, cases []T) (some []T) {
	step := Sized(n, 1)
	seed, _ := seedOfRun() // Seed reports a wrong one
	for i := int((seed - 1) % uint64(max(min(step, len(cases)), 1))); i < len(cases); i += step {
		some = append(some, cases[i])
	}
	return some
}

// SampleOf is Sample for a table whose cases have names.
func SampleOf[K cmp.Ordered, T any](cases map[K]T) map[K]T {
	some := map[K]T{}
	for _, name := range Sample(slices.Sorted(maps.Keys(cases))) {
		some[name] = cases[name]
	}
	return some
}
