// Package laststart keeps what the commands must know about the node that has last run a log: its options, and
// why it could not start.
//
// The record is a file next to the database, so it can be written and read while the log cannot be opened. It
// never holds a secret. A command that runs as root must not follow a path in the record of another user.
package laststart

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
)

// Kind says which kind of program has written a record.
type Kind string

// The kinds of program.
const (
	GoProgram Kind = "program" // a program that embeds a node
	Example   Kind = "example" // `outlog serve`
	OutlogRun Kind = "run"     // `outlog run`
)

// Record describes the last start of a log's node.
type Record struct {
	Kind    Kind    `json:"kind"`
	Options Options `json:"options"`

	// Database is the real path at which a node has last opened the log. Another path reveals a copy or a move.
	Database string `json:"database,omitempty"`

	// Original is the log of which this one was found to be a copy. It is kept for as long as that exists.
	Original string `json:"original,omitempty"`

	// Failure is the error that has refused the last start, or has ended the run. It is empty if there was none.
	Failure string `json:"failure,omitempty"`

	// HasRun is false if the node was only opened.
	HasRun bool `json:"has_run,omitempty"`
}

// Options has the options of a node that concern the commands. To add one, add its field here and fill it in
// node/last_start.go. Its zero value must mean "not set", because older records lack it.
type Options struct {
	Synchronous    string        `json:"synchronous"`
	AllowNetworkFS bool          `json:"allow_network_fs,omitempty"`
	NoBroker       bool          `json:"no_broker,omitempty"`
	Retention      time.Duration `json:"retention_ns,omitempty"`
	RetentionBytes int64         `json:"retention_bytes,omitempty"`
	Forget         time.Duration `json:"forget_ns,omitempty"`
	MaxDisk        int64         `json:"max_disk,omitempty"`
	Archives       bool          `json:"archives,omitempty"` // Events are archived before they are pruned.

	StreamMaxAge   time.Duration `json:"stream_max_age_ns,omitempty"`
	StreamMaxBytes int64         `json:"stream_max_bytes,omitempty"`
	Subject        string        `json:"subject,omitempty"`

	BackupDir  string `json:"backup_dir,omitempty"` // an absolute path
	HasReplica bool   `json:"replica,omitempty"`
}

// Path returns the file that holds the record of a database.
func Path(database string) string { return datadir.LastStart.Of(platform.Resolve(database)) }

// Read returns the record of a database, without opening the log.
func Read(database string) (r Record, found bool, err error) {
	text, err := os.ReadFile(Path(database))
	if errors.Is(err, fs.ErrNotExist) {
		return Record{}, false, nil
	}
	if err != nil {
		return Record{}, false, err
	}

	if err := json.Unmarshal(text, &r); err != nil {
		return Record{}, false, fmt.Errorf("read %s: %w", Path(database), err)
	}
	return r, true, nil
}

// Save replaces the record. The caller must own the database.
func (r Record) Save(database string) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}

	// Only the loss of this fact could lose events, so other records are not worth two syncs.
	if r.Options.Archives {
		return platform.ReplaceFileDurably(Path(database), text)
	}
	return platform.ReplaceFile(Path(database), text)
}
