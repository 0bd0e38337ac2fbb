package store

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChooseKeptCopies(t *testing.T) {
	at := func(own, application, head int64) migrationCopy {
		return migrationCopy{ownVersion: own, applicationVersion: application, head: head}
	}
	cases := []struct {
		name   string
		copies []migrationCopy // newest first
		want   []bool
	}{
		{
			name:   "the newest two, and the one from before outlog's last change",
			copies: []migrationCopy{at(20, 5, 60), at(20, 4, 50), at(20, 3, 40), at(19, 3, 30), at(19, 2, 20), at(18, 2, 10)},
			want:   []bool{true, true, false, true, false, false},
		},
		{
			name:   "the first of an upgrade that was killed three times",
			copies: []migrationCopy{at(19, 1, 50), at(18, 1, 50), at(17, 1, 50), at(16, 1, 50), at(15, 1, 10)},
			want:   []bool{true, true, false, true, false},
		},
		{
			name:   "the first of a file that has failed without a transaction",
			copies: []migrationCopy{at(20, 2, 50), at(20, 2, 50), at(20, 2, 50), at(20, 2, 50), at(20, 1, 10)},
			want:   []bool{true, true, false, true, false},
		},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { require.Equal(t, c.want, chooseKeptCopies(c.copies, 20)) })
	}
}
