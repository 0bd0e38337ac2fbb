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
	for _, row := range Rows(c.service) {
		if row.Type != Destination {
			continue
		}
		if to := *row.Field(c).(*kind.Target); to != nil {
			list = append(list, deliver.Spec{Name: row.Key, To: to})
		}
	}
	return list
}

// allowsCommand reports whether a Destination may be a command.
func (r *Row) allowsCommand() bool { return slices.Contains(r.TargetKeys, "command") }

// decodeDestination validates the value of notify or heartbeat, and stores it in field.
func (d *decoder) decodeDestination(row *Row, v *yamlValue, field *kind.Target) error {
	if d.IsRecorded(row.Key) {
		// The value comes from the saved flags of the service's last start. It was saved without
		// the parts that may be secret, so it cannot be used.
		return nil
	}

	decode := d.decodeDestinationMapping
	if v.kind == scalar {
		decode = d.decodeDestinationText
	}
	target, err := decode(row, v)
	if err != nil {
		return err
	}

	if hook, ok := target.(*webhook.Webhook); ok {
		// Send a slash in a placeholder's value as %2F, which a target refuses by default.
		// That is safe here, because no placeholder gets its value from an application's event.
		hook.Slashes = webhook.EncodeSlashes
	}
	spec := deliver.Spec{To: target}
	if v.kind != scalar {
		d.warnOfLiterals(row.Key, spec)
		d.warnOfRequests(row.Key, spec)
	}
	d.warnOfScript(row.Key, target)

	*field = target
	return nil
}

// decodeDestinationMapping decodes a value of notify or heartbeat that is written like a target,
// such as { webhook: URL, headers: … }. A list is short for { command: LIST }.
func (d *decoder) decodeDestinationMapping(row *Row, v *yamlValue) (kind.Target, error) {
	switch {
	case v.kind == sequence && !row.allowsCommand():
		return nil, d.errorf(row.Key, "expected a URL, or a mapping with the key webhook")
	case v.kind == sequence:
		v = &yamlValue{kind: mapping, pairs: []yamlPair{{position: d.raw[row.Key].position, key: "command", value: v}}}
	case isReferenceWithSpace(v):
		return nil, d.errorf(row.Key, "%s", spaceAfterColon)
	}

	if err := d.indexTargetKeys(row.Key, v, row.TargetKeys); err != nil {
		return nil, err
	}
	var spec deliver.Spec
	if err := d.decodeTargetKeys(&spec, row.Key, row.TargetKeys); err != nil {
		return nil, err
	}

	if hook, ok := spec.To.(*webhook.Webhook); ok && hook.URLs != nil {
		return nil, d.errorf(keyBelow(row.Key, "webhook"), "expected one URL; only a target has URLs by type")
	}
	return spec.To, d.checkTarget(row.Key, spec)
}

// decodeDestinationText decodes a value of notify or heartbeat that is a URL or a command line. Its
// errors never quote the text, because a mistyped URL still contains its secret.
func (d *decoder) decodeDestinationText(row *Row, v *yamlValue) (kind.Target, error) {
	secretsBefore := len(d.secrets)
	text, err := d.decodeRecipient(v.text)
	if err != nil {
		return nil, d.settingError(row.Key, err)
	}

	if row.allowsCommand() && !isHTTP(text) {
		to, err := d.decodeNotifyCommand(row.Key, text)
		if err != nil {
			return nil, d.settingError(row.Key, err)
		}
		return to, nil
	}

	// Whatever decodeRecipient has read from variables or files is a secret part of the URL.
	hook := &webhook.Webhook{URL: text, URLSecrets: d.secretsAfter(secretsBefore)}
	var errs []error
	for _, e := range kind.SettingErrors(hook.Check()) {
		errs = append(errs, d.errorf(row.Key, "%s", e.Text))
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
func (d *decoder) decodeNotifyCommand(key, text string) (kind.Target, error) {
	words, splitErr := SplitWords(text)
	if splitErr != nil {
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
		err = fmt.Errorf("neither a URL nor a program (%w); "+
			"begin a URL with https://, or give the full path of the program", err)

		// The service may still find a relative path, because it may have another working directory.
		isRelativePath := !filepath.IsAbs(program) && filepath.Base(program) != program
		if isRelativePath {
			err = unavailableError{err}
		}
		return nil, err
	}

	if splitErr != nil {
		d.warnf(key,
			"%v; until then, the line is split at every space, and the program gets all other characters as typed",
			splitErr)
	}
	return &command.Command{Args: words}, nil
}
