package settings

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/suggest"
	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/jq"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/deliver/webhook"
	"outlog/internal/run/mqtt"
)

// addWarnings warns of likely mistakes outside the targets.
func (c *Config) addWarnings() {
	c.warnOfReusedToken("read_token", c.Access.ReadToken)
	c.warnOfReusedToken("post_token", c.PostToken)
	c.warnOfUnknownVariables()
	c.warnOfServeVariables()
}

// warnOfReusedToken warns if a restricted token is the same as the token that allows
// everything.
func (c *Config) warnOfReusedToken(key, token string) {
	isKnown := token != "" && token != HiddenSecret
	if isKnown && token == c.Access.Token {
		c.warnf(key, "it has the same value as token, so it allows everything; use a different value")
	}
}

// warnOfUnknownVariables warns of each OUTLOG_RUN_ variable that belongs to no setting.
func (c *Config) warnOfUnknownVariables() {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if c.service != Run || !strings.HasPrefix(name, "OUTLOG_RUN_") {
			continue
		}

		isRead := slices.ContainsFunc(Rows(Run), func(row *Row) bool { return row.Variable(Run) == name })
		if !isRead {
			c.Warnings = append(c.Warnings, "outlog does not read "+name+"; "+suggestVariable(name))
		}
	}
}

// warnOfServeVariables warns of a variable that only `outlog serve` reads, if the user probably
// meant it for the same setting of `outlog run`.
func (c *Config) warnOfServeVariables() {
	for _, row := range Rows(c.service) {
		variable := row.Variable(Serve)
		isInBothServices := row.Only == ""
		isIgnored := variable != "" && variable != row.Variable(c.service)
		if isInBothServices && isIgnored && os.Getenv(variable) != "" && !c.IsSet(row.Key) {
			warning := fmt.Sprintf("%s applies only to outlog serve; for outlog run, set %s or the key %s",
				variable, row.Variable(Run), row.Key)
			c.Warnings = append(c.Warnings, warning)
		}
	}
}

func (c *Config) warnf(key, format string, args ...any) {
	c.Warnings = append(c.Warnings, c.errorf(key, format, args...).Error())
}

// suggestVariable returns advice for an unknown variable that begins with OUTLOG_RUN_.
func suggestVariable(name string) string {
	// The user may have derived the name from either the flag or the key.
	variables := map[string]string{}
	for _, r := range Rows(Run) {
		if v := r.Variable(Run); v != "" {
			variables[strings.ReplaceAll(r.Flag, "-", "_")] = v
			variables[r.name()] = v
		}
	}

	suffix := strings.TrimPrefix(name, "OUTLOG_RUN_")
	if near := suggest.BySpelling(suffix, slices.Sorted(maps.Keys(variables))); near != "" {
		return "did you mean " + variables[near] + "?"
	}
	return "`outlog run --help` lists the variables"
}

// warnOfTypes warns of a pattern that was probably meant as a list, or as "every type".
func (c *Config) warnOfTypes(spec deliver.Spec) {
	key := targetKey(spec.Name, "types")
	for _, pattern := range spec.Types {
		words := strings.FieldsFunc(pattern, func(char rune) bool { return strings.ContainsRune(" \t,;|", char) })
		switch {
		case len(words) > 1:
			c.warnf(key, "%q matches only a type with exactly that name; for several types write [%s]",
				pattern, strings.Join(words, ", "))
		case slices.Contains([]string{"all", "any", "everything", ">", "#", ".*"}, strings.ToLower(pattern)):
			c.warnf(key, "%q does not match every type; remove the key to deliver all types", pattern)
		}
	}
}

// warnOfRequests warns of a webhook's likely mistakes, and of certificates that expire.
func (c *Config) warnOfRequests(section string, spec deliver.Spec) {
	if hook, ok := spec.To.(*webhook.Webhook); ok {
		for _, e := range hook.Warnings(spec.Types) {
			c.warnf(keyBelow(section, e.Key), "%s", e.Text)
		}
	}
	for _, e := range spec.ExpiringCertificates(time.Now()) {
		c.warnf(keyBelow(section, e.Key), "%s; %s", e.Text, deliver.RenewalAdvice)
	}
}

// warnOfScript warns of a command whose script cannot run as it was saved.
func (c *Config) warnOfScript(key string, target kind.Target) {
	program, ok := target.(*command.Command)
	if !ok {
		return
	}
	if warning := program.Warning(); warning != "" {
		c.warnf(key, "%s", warning)
	}
}

// warnOfSharedClientIDs warns of MQTT targets that have the same client id at the same broker.
func (c *Config) warnOfSharedClientIDs() {
	type client struct{ host, id string }
	targetOf := map[client]string{}
	for _, spec := range c.Targets {
		m, ok := spec.To.(*mqtt.MQTT)
		if !ok || m.ClientID == "" {
			continue
		}

		key := client{strings.ToLower(m.Describe(spec.Name).Host), m.ClientID}
		if other, taken := targetOf[key]; taken {
			c.warnf(targetKey(spec.Name, "client_id"),
				"the target %s has the same id at this broker, so they disconnect each other; give each its own", other)
		}
		targetOf[key] = spec.Name
	}
}

// templatedKeys are the keys of a target in which placeholders are filled in.
var templatedKeys = []string{"webhook", "headers", "topic"}

// warnOfPlaceholders warns of a placeholder such as {type} in a key that does not support
// placeholders.
func (c *Config) warnOfPlaceholders(section string) {
	for _, row := range targetRows(c.selectedKinds(section)[0].Key, targetKeys()) {
		key := keyBelow(section, row.Key)
		raw := c.raw[key]
		if raw == nil || slices.Contains(templatedKeys, row.Key) {
			continue
		}

		texts := []string{raw.value.text}
		for _, item := range raw.value.items {
			texts = append(texts, item.text)
		}
		if row.Type == Expression { // Outside a string, {type} is valid jq for an object.
			texts = jq.StringLiterals(raw.value.text)
		}
		// Remove each ${NAME}, whose braces are not a placeholder.
		text := bracedVariable.ReplaceAllString(strings.Join(texts, " "), "")
		names := placeholder.Parse(text).Names

		switch {
		case names == nil:
			continue
		case row.Type == Expression:
			c.warnf(key, `{%s} is used as typed; in a jq string, write \(.%[1]s)`, names[0])
		case row.Type == Command && slices.ContainsFunc(strings.Fields(text), scriptOption.MatchString):
			continue // The braces may belong to the script.
		default:
			c.warnf(key, "{%s} is used as typed; placeholders are filled in only in %s",
				names[0], joinWithOr(templatedKeys))
		}
	}
}

var (
	bracedVariable = regexp.MustCompile(`\$\{[A-Za-z_]\w*\}`)
	// unexpandedVariable matches a value such as "$HOME/bin" or "env:TOKEN".
	unexpandedVariable = regexp.MustCompile(`\$[A-Za-z_]|^env:\w+$`)
	// shellVariable matches a header such as "$KEY" or "Bearer $KEY".
	shellVariable = regexp.MustCompile(`^(\w+ )?\$[A-Z_][A-Z0-9_]*$`)
)

// warnOfLiterals warns of text that looks like a variable or a reference, but is used as typed.
func (c *Config) warnOfLiterals(section string, spec deliver.Spec) {
	if bracedVariable.MatchString(spec.Name) {
		c.warnf(section, "variables are not expanded in a target's name")
	}
	if slices.ContainsFunc(spec.Types, bracedVariable.MatchString) {
		c.warnf(keyBelow(section, "types"), "variables are not expanded in types; write the event types themselves")
	}

	if command, ok := spec.To.(*command.Command); ok && len(command.Args) > 1 {
		isScript := slices.ContainsFunc(command.Args, scriptOption.MatchString)
		if !isScript && slices.ContainsFunc(command.Args[1:], bracedVariable.MatchString) {
			c.warnf(keyBelow(section, "command"), "the command receives ${NAME} in an argument as typed; "+
				"let it read the variable, which it inherits, or write %s", shellExample)
		}
	}

	if raw := c.raw[keyBelow(section, "env")]; raw != nil {
		for _, entry := range raw.value.pairs {
			if unexpandedVariable.MatchString(entry.value.text) {
				c.warnf(keyBelow(section, "env."+entry.key), "the command gets this value as typed; "+
					"only ${NAME} is expanded, and not $NAME or env:NAME")
			}
		}
	}

	if raw := c.raw[keyBelow(section, "headers")]; raw != nil {
		for _, entry := range raw.value.pairs {
			text := entry.value.text
			looksLikeReference := shellVariable.MatchString(text) || prefixedReference.MatchString(text)
			if looksLikeReference && !webhook.IsSecretHeader(entry.key) {
				c.warnf(keyBelow(section, "headers."+entry.key), "this value is sent as typed; "+
					"write ${NAME} for a variable, or env:NAME or file:PATH as the whole value")
			}
		}
	}
}

// scriptOption matches the option with which a shell or an interpreter takes a script.
var scriptOption = regexp.MustCompile(`^-[a-z]{0,3}[ce]$`)
