// Package cli is the command line: one file per command. flags.go adds the flags of the
// settings table, package locate decides which settings a command sees, and help.go what help
// shows. aliases.go has the released spellings of commands, which no advice may use.
//
// Rules for every command: exit status 0 is ok, 1 a failed check or a directory
// that is missing, locked, foreign, newer or damaged, 2 wrong usage. An error is
// the last line on stderr, ends with what to do next, and nothing was changed. With
// --json, stdout has one line per document and nothing else; messages go to stderr.
// Only flags from the table in package settings have environment variables. Only run,
// serve, demo, torture and bench create a log. All of this is tested for all
// commands, in commands_test.go.
//
// The scripts in testdata show each command at work.
package cli
