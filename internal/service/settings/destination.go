package settings

import (
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
)

// connectionKeys are the keys of a webhook target that configure the connection to its server.
var connectionKeys = []string{"headers", "proxy", "allow", "ca", "cert", "key"}

// Destinations returns the settings notify and heartbeat as targets that are named after their
// keys. A setting that is not set is left out.
func (c *Config) Destinations() (list []deliver.Spec) {
	for _, r := range Rows(c.service) {
		if r.Type != Destination {
			continue
		}
		if to := *r.Field(c).(*kind.Target); to != nil {
			list = append(list, deliver.Spec{Name: r.Key, To: to})
		}
	}
	return list
}

// takesCommand reports whether a Destination may be a command.
func (r *Row) takesCommand() bool { return slices.Contains(r.TargetKeys, "command") }

// decodeDestination validates the value of notify or heartbeat, and stores it in field.
func (d *reader) destination(r *Row, v *value, field *kind.Target) error {
	if d.Recorded(r.Key) {
		return nil // The service has recorded only a shortened form, which cannot be used.
	}

	read := d.destinationKeys
	if v.shape == scalar {
		read = d.destinationText
	}
	to, err := read(r, v)
	if err != nil {
		return err
	}

	if hook, ok := to.(*webhook.Webhook); ok {
		// Encoding is safe here, because no placeholder gets its value from an application's event.
		hook.Slashes = webhook.EncodeSlashes
	}
	t := deliver.Spec{To: to}
	if v.shape != scalar {
		d.warnOfLiterals(r.Key, t)
		d.warnOfRequests(r.Key, t)
	}

	*field = to
	return nil
}

// decodeDestinationMapping decodes a Destination that is written like a target. A list is short
// for { command: LIST }.
func (d *reader) destinationKeys(r *Row, v *value) (kind.Target, error) {
	switch {
	case v.shape == sequence && !r.takesCommand():
		return nil, d.errorf(r.Key, "expected a URL, or a mapping with the key webhook")
	case v.shape == sequence:
		v = &value{shape: mapping, pairs: []pair{{position: d.given[r.Key].position, key: "command", value: v}}}
	case isSplitReference(v):
		return nil, d.errorf(r.Key, "%s", spaceAfterColon)
	}

	if err := d.indexKeys(r.Key, v, r.TargetKeys); err != nil {
		return nil, err
	}
	var t deliver.Spec
	if err := d.readKeys(&t, r.Key, r.TargetKeys); err != nil {
		return nil, err
	}

	if hook, ok := t.To.(*webhook.Webhook); ok && hook.URLs != nil {
		return nil, d.errorf(keyBelow(r.Key, "webhook"), "expected one URL; only a target has URLs by type")
	}
	return t.To, d.checkTarget(r.Key, t)
}

// decodeDestinationText decodes a Destination that is a URL or a command line. Its errors never
// quote the text, because a mistyped URL still contains its secret.
func (d *reader) destinationText(r *Row, v *value) (kind.Target, error) {
	earlier := len(d.secrets)
	text, err := d.recipient(v.text)
	if err != nil {
		return nil, d.locate(r.Key, err)
	}

	if r.takesCommand() && !isHTTP(text) {
		to, err := d.commandLine(r.Key, text)
		if err != nil {
			return nil, d.locate(r.Key, err)
		}
		return to, nil
	}

	hook := &webhook.Webhook{URL: text, URLSecrets: d.secretsAfter(earlier)}
	var errs []error
	for _, e := range kind.SettingErrors(hook.Check()) {
		errs = append(errs, d.errorf(r.Key, "%s", e.Text))
	}
	return hook, errors.Join(errs...)
}

func isHTTP(text string) bool {
	u, err := url.Parse(text)
	if err != nil {
		return false
	}
	return u.Scheme == "http" || u.Scheme == "https"
}

// decodeNotifyCommand returns the command for a value of notify that is not a URL. It differs
// from a target's command in two ways, on which existing installations rely: it runs in
// outlog's working directory, and a line that SplitWords refuses is split at every space.
func (d *reader) commandLine(key, text string) (kind.Target, error) {
	words, refused := SplitWords(text)
	if refused != nil {
		words = strings.Fields(text)
	}
	if len(words) == 0 {
		return nil, errors.New("give an http or https URL, or a command")
	}

	program := words[0]
	hasScheme := strings.Contains(program, ":/") && strings.Index(program, ":") > 1 // C:/ is a Windows drive.
	if hasScheme {
		return nil, errors.New("not a valid http or https URL; check it for typing errors")
	}

	if _, err := exec.LookPath(program); err != nil {
		// Keep only the innermost error. The outer ones quote the text, which may be a secret.
		for errors.Unwrap(err) != nil {
			err = errors.Unwrap(err)
		}
		err = fmt.Errorf("neither a URL nor a program (%w); begin a URL with https://, or give the full path of the program", err)

		// The service may still find a relative path, because it may have another working directory.
		isRelativePath := !filepath.IsAbs(program) && filepath.Base(program) != program
		if isRelativePath {
			err = unavailableError{err}
		}
		return nil, err
	}

	if refused != nil {
		d.warnf(key, "%v; until then, the line is split at every space, and the program gets all other characters as typed", refused)
	}
	return &command.Command{Args: words}, nil
}
