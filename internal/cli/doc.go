// Package cli is the command line: a file per command, and here what they
// share.
//
// Rules for every command: exit status 0 is ok, 1 a failed check or a directory
// that is missing, locked, foreign, newer or damaged, 2 wrong usage. An error is
// the last line on stderr, ends with what to do next, and nothing was changed. With
// --json, stdout has one line per document and nothing else; messages go to stderr.
// Each flag has a matching environment variable, OUTLOG_ plus its name. Only serve,
// demo, torture and bench create a directory. All of this is tested for all
// commands, in commands_test.go.
//
// The scripts in testdata show each command at work.
package cli
