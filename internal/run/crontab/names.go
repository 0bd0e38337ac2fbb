package crontab

import (
	"cmp"
	"os/exec"
	"os/user"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"outlog/internal/run/shell"
)

// This file guesses from the words of a command. Only names and notes depend on the guesses.

var (
	// preludes are commands that only prepare for a job.
	preludes = strings.Fields("[ test cd . source sleep command set export umask true")
	// launcher matches the words that say how a job runs, but not what it does.
	launcher = regexp.MustCompile(`^(sudo|su|env|exec|nice|ionice|nohup|flock|timeout|chronic|(ba|z)?sh|python[\d.]*|php[\d.]*|` +
		`ruby|perl|node|npm|run|bundle|rake|rails|manage|artisan|docker|compose|\d+[smh]?)$`)

	notInName = regexp.MustCompile(`[^a-z0-9_]+`)
	userName  = regexp.MustCompile(`^[a-z_][\w-]*$`)
)

// reservedNames belong to other consumers.
var reservedNames = []string{"relay", "webhook"}

const maxNameLength = 40

// nameSet has the names that are in use, each with the last number that was appended to it.
type nameSet map[string]int

// add returns a new name for a job, such as backup or backup-2.
func (s nameSet) add(script shell.Script) string {
	base := cmp.Or(tellingWord(script), "job")

	name := base
	for s[name] > 0 {
		s[base]++
		name = base + "-" + strconv.Itoa(s[base])
	}
	s[name] = 1
	return name
}

// tellingWord returns the first word of a command that says what it does, or "".
func tellingWord(script shell.Script) string {
	for _, words := range script.Calls() {
		if slices.Contains(preludes, words[0]) {
			continue
		}

		for _, word := range words {
			file := path.Base(strings.Trim(word, `"'`))
			stem := strings.ToLower(strings.TrimSuffix(file, path.Ext(file)))
			if word[0] == '-' || strings.ContainsAny(word, "= ") || path.Ext(file) == ".lock" || launcher.MatchString(stem) {
				continue
			}

			name := strings.TrimLeft(notInName.ReplaceAllString(stem, "-"), "-_0123456789")
			name = strings.TrimRight(name[:min(len(name), maxNameLength)], "-")
			if name != "" && !slices.Contains(reservedNames, name) {
				return name
			}
		}
	}
	return ""
}

// seemsToBeginWithUser reports whether the first word of a command is no program, and either names a user or is
// followed by what looks like a command.
func seemsToBeginWithUser(text string) bool {
	words := strings.Fields(text)
	if len(words) < 2 || !userName.MatchString(words[0]) || strings.HasPrefix(words[1], "-") {
		return false
	}
	if slices.Contains(preludes, words[0]) || launcher.MatchString(words[0]) {
		return false
	}
	if _, err := exec.LookPath(words[0]); err == nil {
		return false
	}

	if _, err := user.Lookup(words[0]); err == nil {
		return true
	}
	return strings.Contains(words[1], "/") || slices.Contains(preludes, words[1]) || launcher.MatchString(words[1])
}
