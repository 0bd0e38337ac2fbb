package settings

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/internal/run/capture"
)

// LoadTest uses only these keys of a project's file. They define how rows become events, what a
// target's requests contain, and which responses the target accepts. All other keys are
// ignored, including future ones, so they start nothing in a test, and their variables and
// files need not exist.
var (
	testKeys       = []string{"table", "columns"}
	testTargetKeys = []string{
		"types", "when", "body", "batch", "batch_body", "method", "headers", "secrets", "success", "outcome",
	}
)

// TestOptions selects one target of a project for the test helpers of the clients.
type TestOptions struct {
	// File and Target name the target. If Target is "", no file is read, and every event is sent.
	File, Target string
	// Origin replaces the scheme, host and port of a webhook. A target of another kind becomes a
	// webhook at this URL.
	Origin string
	// Secret replaces the target's secrets, unless it is "".
	Secret string
	// AllowMissingSecrets leaves out a URL, header or secret whose variable or file is missing. It
	// is for tests that inspect the requests without passing them to the application.
	AllowMissingSecrets bool
}

// LoadTest returns the settings with which an application's own tests run one target of its
// outlog.yaml. The target keeps the keys that shape its requests, but sends them to the test's
// server. Nearly all other settings have their defaults: no flags and no OUTLOG_ variables are
// read.
//
// A test never captures tables. usesCapture reports whether the target would get events from a
// captured table in production.
func LoadTest(opts TestOptions) (c *Config, usesCapture bool, err error) {
	c = newConfig(Run, "")
	root := &yamlValue{kind: mapping}
	target := &yamlValue{kind: mapping}
	if opts.Target != "" {
		c.File = opts.File
		if root, target, err = findTarget(opts.File, opts.Target); err != nil {
			return nil, false, err
		}
	}
	if opts.AllowMissingSecrets {
		c.dropUnavailable(target, "webhook", "headers", "secrets")
	}

	name := cmp.Or(opts.Target, "test")
	url, err := c.replaceWebhookOrigin(opts.Origin, name, target.get("webhook"))
	if err != nil {
		return nil, false, err
	}

	keys := testTargetKeys
	if target.get("pull") != nil {
		keys = append(slices.Clone(keys), "timeout") // See WorkerTimeout.
	}

	// With a concurrency of 1, the contents of a batch do not depend on timing.
	testTarget := filterKeys(target, keys)
	testTarget.pairs = append(testTarget.pairs,
		yamlPair{position: target.position, key: "webhook", value: url},
		yamlPair{key: "concurrency", value: &yamlValue{text: "1"}},
	)
	if opts.Secret != "" {
		testTarget.pairs = slices.DeleteFunc(testTarget.pairs, func(p yamlPair) bool { return p.key == "secrets" })
		c.raw[targetKey(name, "secrets")] = &rawSetting{
			setBy: "the test's secret",
			value: &yamlValue{text: opts.Secret, isQuoted: true},
		}
	}

	errs := c.indexSection("", filterKeys(root, testKeys))
	for _, r := range Rows(Run) {
		errs = append(errs, (&decoder{Config: c}).decode(r, r.name(), r.Field(c)))
	}
	errs = append(errs, c.decodeTargets([]yamlPair{{key: name, value: testTarget}}))
	if err := errors.Join(errs...); err != nil {
		return c, false, err
	}
	return c, matchesCapturedEvents(root, c.Targets[0].Types), nil
}

// WorkerTimeout returns the `timeout` of the pull target that LoadTest has read, or 0.
func (c *Config) WorkerTimeout() time.Duration {
	target := c.Targets[0]
	if c.raw[targetKey(target.Name, "timeout")] == nil {
		return 0
	}
	return target.Timeout
}

// matchesCapturedEvents reports whether a target's types match any event type of the file's
// captured tables.
func matchesCapturedEvents(root *yamlValue, types []string) bool {
	matches := typepattern.Matcher(types...)
	for _, table := range cmp.Or(root.get(captureKey), &yamlValue{}).pairs {
		spec := capture.Spec{Table: table.key}
		if as := table.value.get("as"); as != nil {
			spec.As = as.text
		}
		if slices.ContainsFunc(spec.EventTypes(), matches) {
			return true
		}
	}
	return false
}

// dropUnavailable removes each of the listed keys from a target if its value needs a missing
// variable or file. Headers are removed one by one, so that the available ones stay.
func (c *Config) dropUnavailable(target *yamlValue, keys ...string) {
	if headers := target.get("headers"); headers != nil {
		headers.pairs = slices.DeleteFunc(headers.pairs, func(entry yamlPair) bool { return c.isUnavailable(entry.value) })
	}
	target.pairs = slices.DeleteFunc(target.pairs, func(entry yamlPair) bool {
		return slices.Contains(keys, entry.key) && c.isUnavailable(entry.value)
	})
}

// isUnavailable reports whether any part of a value needs a missing variable or file. The host
// of a URL is ignored, because a test replaces it.
func (c *Config) isUnavailable(v *yamlValue) bool {
	d := &decoder{Config: c, inFile: true}
	read := d.expandVariables
	if isReference(v.text) {
		read = d.resolveReference
	}

	_, err := read(urlOrigin.ReplaceAllString(v.text, ""))
	return errors.As(err, new(unavailableError)) || slices.ContainsFunc(v.items, c.isUnavailable) ||
		slices.ContainsFunc(v.pairs, func(entry yamlPair) bool { return c.isUnavailable(entry.value) })
}

// findTarget parses a file, and returns its root and the mapping of the named target.
func findTarget(file, name string) (root, target *yamlValue, err error) {
	text, err := readSmallFile(file)
	if err != nil {
		return nil, nil, err
	}
	if root, err = parseYAML(file, text); err != nil {
		return nil, nil, err
	}

	targets := cmp.Or(root.get(deliverKey), &yamlValue{})
	if target = targets.get(name); target == nil {
		var names []string
		for _, p := range targets.pairs {
			names = append(names, p.key)
		}
		return nil, nil, fmt.Errorf("%s has no target %q below deliver; its targets: %s",
			file, name, cmp.Or(strings.Join(names, ", "), "none"))
	}

	// Refuse unknown keys. A misspelled filter would otherwise be ignored, and the test would pass
	// without it.
	return root, target, newConfig(Run, file).indexTarget(name, target)
}

// filterKeys returns a copy of a mapping that has only the listed keys.
func filterKeys(v *yamlValue, keys []string) *yamlValue {
	pairs := slices.DeleteFunc(slices.Clone(v.pairs), func(p yamlPair) bool { return !slices.Contains(keys, p.key) })
	return &yamlValue{kind: mapping, pairs: pairs}
}

// urlOrigin matches a URL up to its path. Package url would escape the placeholders in the rest.
var urlOrigin = regexp.MustCompile(`^\w+://[^/?#]*`)

// replaceWebhookOrigin returns a target's URL with its scheme, host and port replaced by
// origin. url may be one URL, a mapping from event types to URLs, or nil if the target is not a
// webhook.
func (c *Config) replaceWebhookOrigin(origin, name string, url *yamlValue) (*yamlValue, error) {
	if url == nil || url.kind != mapping {
		path, err := c.webhookPath(name, url)
		return &yamlValue{text: origin + path}, err
	}

	byType := &yamlValue{kind: mapping}
	for _, entry := range url.pairs {
		path, err := c.webhookPath(name, entry.value)
		if err != nil {
			return nil, err
		}
		entry.value = &yamlValue{text: origin + path}
		byType.pairs = append(byType.pairs, entry)
	}
	return byType, nil
}

// webhookPath returns the path and query of the named target's URL, so that a test can put its own
// server in front. The result is still a value of outlog.yaml, whose ${NAME} is expanded later.
func (c *Config) webhookPath(name string, url *yamlValue) (string, error) {
	if url == nil {
		return "", nil
	}

	// If the origin is written out, it can be removed without reading the variables in it.
	if urlOrigin.MatchString(url.text) {
		return urlOrigin.ReplaceAllString(url.text, ""), nil
	}

	urlError := func(text string) error {
		return &Error{File: c.File, Line: url.line, Column: url.column, Key: targetKey(name, "webhook"), Text: text}
	}
	resolved, err := (&decoder{Config: c, inFile: true}).decodeRecipient(url.text)
	if err != nil {
		return "", urlError(err.Error())
	}
	if !urlOrigin.MatchString(resolved) {
		return "", urlError("expected a URL such as https://crm.example/hook")
	}

	// The result is decoded again, which must not expand anything a second time.
	escaped := strings.ReplaceAll(resolved, "${", "$${")
	return urlOrigin.ReplaceAllString(escaped, ""), nil
}
