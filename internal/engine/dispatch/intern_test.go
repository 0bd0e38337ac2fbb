package dispatch

import (
	"bytes"
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
)

func TestEqualSlicesAreHeldOnce(t *testing.T) {
	large := func(letter string) []byte { return bytes.Repeat([]byte(letter), minInternSize) }
	first := Intern(large("a"))
	require.Same(t, &first[0], &Intern(large("a"))[0])
	require.Equal(t, large("b"), Intern(large("b")))

	unused := weak.Make(&first[0])
	runtime.GC()
	require.Nil(t, unused.Value())
	require.Equal(t, large("a"), Intern(large("a")))
}
