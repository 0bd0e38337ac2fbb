package settings

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/suggest"
	"outlog/internal/deliver/placeholder"
)

// Error describes one invalid setting.
type Error struct {
	// File is the configuration file, flag or variable that has the value.
	File string
	// Line and Column start at 1. They are 0 if the error has no position in a file.
	Line, Column int
	// Key is the full name of the setting. It is empty for a syntax error.
	Key  string
	Text string

	// Usage is true if a flag or variable has a value of the wrong type.
	Usage bool
	// Unavailable is true if a variable, a secret file or a relative program that the setting
	// refers to cannot be read by this process. The service may still be able to read it.
	Unavailable bool
	// NeedsRestart is true if the value is valid, but a running service cannot change to it.
	NeedsRestart bool
}

func (e *Error) Error() string {
	switch {
	case e.File == "":
		return e.Text
	case e.Line == 0:
		return e.File + ": " + e.Text
	}
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Line, e.Column, e.Text)
}

// Errors returns every *Error that is joined in err.
func Errors(err error) (list []*Error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, part := range joined.Unwrap() {
			list = append(list, Errors(part)...)
		}
	} else if e, ok := errors.AsType[*Error](err); ok {
		list = append(list, e)
	}
	return list
}

// Errorf returns an error about a setting, with secrets masked. The message begins with the
// flag, variable or line that set the key. If the key is not set, the line of its nearest
// parent is used.
func (c *Config) Errorf(key, format string, args ...any) error { return c.errorf(key, format, args...) }

// errorf returns an error about a setting, with secrets masked. The error says where to correct the
// setting: at a flag, a variable or a line of the file. Error.File holds any of the three.
func (c *Config) errorf(key, format string, args ...any) *Error {
	e := &Error{File: c.File, Key: key, Text: c.maskBracesInSecrets(c.Redact(fmt.Sprintf(format, args...)))}
	raw := c.raw[key]
	if raw != nil && raw.setBy != "" {
		e.File = raw.setBy
		return e
	}
	// If the key is not set and there is no file, name the flag that would set it.
	if flag := flagOf(c.service, key); raw == nil && c.File == "" && flag != "" {
		e.File = flag
		return e
	}

	// Point to the key's line in the file, or else to that of its nearest parent.
	e.Text = c.keyAsWritten(key) + ": " + e.Text
	parent := key
	for raw == nil && strings.Contains(parent, ".") {
		parent = parent[:strings.LastIndexByte(parent, '.')]
		raw = c.raw[parent]
	}
	if raw != nil {
		e.Line, e.Column = raw.line, raw.column
	}
	return e
}

// flagOf returns the flag of a key, with dashes, or "".
func flagOf(s Service, key string) string {
	for _, r := range Rows(s) {
		if r.Key == key && r.Flag != "" {
			return "--" + r.Flag
		}
	}
	return ""
}

// unknownKeyError returns the error for an entry whose key is not in validKeys. path is the full
// name of the key, such as deliver.crm.typs.
func (c *Config) unknownKeyError(path string, entry yamlPair, validKeys []string) error {
	text := "unknown key " + path + "; " + unknownKeyAdvice(path, entry, validKeys)
	if entry.isRestOfValue {
		text = `inside { }, a comma ends a value; put it in quotes, as in cron: "0 2,14 * * *"`
	}

	return &Error{
		File:   c.File,
		Line:   entry.line,
		Column: entry.column,
		Key:    path,
		Text:   text,
	}
}

// unknownKeyAdvice says how to correct a key that is misspelled or wrongly indented.
func unknownKeyAdvice(path string, entry yamlPair, validKeys []string) string {
	if path == "litestream" {
		return "outlog now replicates by itself. To upgrade: " +
			"1. Stop the application, outlog and Litestream, remove Litestream's unit, and delete the .*-litestream folders. " +
			"2. Replace this key with `replica:` and an empty place, such as s3://bucket/shop, and give outlog the bucket's keys; " +
			"hold_deliveries is now a top-level key. " +
			"3. Start, and delete the old replica once `outlog restore ADDRESS --to FOLDER` succeeds"
	}

	section, child, hasDot := strings.Cut(entry.key, ".")
	if hasDot && slices.Contains(validKeys, section) {
		return fmt.Sprintf("write %s: on a line of its own, and indent %s below it", section, child)
	}

	suggestion := suggest.Advice(entry.key, validKeys, keySynonyms)
	targetSuggestion := suggest.Advice(entry.key, targetKeys(), keySynonyms)
	isAtTopLevel := path == entry.key
	isInTarget := strings.HasPrefix(path, deliverKey+".")
	belongsAtTopLevel := !isAtTopLevel && slices.Contains(keysBelow(""), entry.key)

	switch {
	case entry.key == "dir" && slices.Contains(validKeys, "workdir"):
		return "write workdir for the directory of a command; the top-level key dir says where the log is"
	case belongsAtTopLevel && (isInTarget || suggestion == ""):
		return entry.key + " is a top-level key, so remove its indentation"
	case isAtTopLevel && slices.Contains(targetKeys(), entry.key):
		return "it is a key of a target, so indent it below deliver and the target's name"
	case suggestion != "":
		return suggestion
	case isAtTopLevel && entry.value.kind == mapping:
		return "if it is a target, indent it below deliver; valid keys: " + strings.Join(validKeys, ", ")
	case isAtTopLevel && targetSuggestion != "":
		return targetSuggestion + " (a target's keys go below deliver and the target's name)"
	}
	return "valid keys: " + strings.Join(validKeys, ", ")
}

// notATargetError returns the error for an entry below deliver that is not a mapping.
func (c *Config) notATargetError(name string) error {
	if slices.Contains(targetKeys(), name) {
		return c.errorf(targetKey(name, ""),
			"this is a key of a target; indent it below the target's name, as in crm: { %s: ... }", name)
	}
	return c.errorf(targetKey(name, ""), "%v, such as webhook: URL", errNotMapping)
}

// maskBracesInSecrets keeps an error message from revealing part of a secret. If a secret in a URL
// contains "{abc}", for example, the message would quote that as an unknown placeholder.
func (c *Config) maskBracesInSecrets(text string) string {
	for _, secret := range c.secrets {
		if part := placeholder.FindUnknown(secret); part != "" {
			text = strings.ReplaceAll(text, part, "{…} from a variable or a file")
		}
	}
	return text
}
