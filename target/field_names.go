package target

import (
	"errors"
	"fmt"
	"strings"

	"outlog/internal/deliver/kind"
)

// fieldNames maps the keys of outlog.yaml, under which a target reports its settings, to this package's names.
var fieldNames = map[string]string{
	"webhook": "Webhook.URL",
	"secrets": "Webhook.Secrets",
	"headers": "Webhook.Headers",
	"allow":   "Webhook.Allow",
	"command": "Command",
}

// withFieldNames renames the settings in the error of a target's check.
func withFieldNames(err error) error {
	var messages []string
	for _, setting := range kind.SettingErrors(err) {
		key, entry, hasEntry := strings.Cut(setting.Key, ".")
		field, isKnown := fieldNames[key]
		switch {
		case !isKnown:
			messages = append(messages, setting.Text)
		case hasEntry:
			messages = append(messages, fmt.Sprintf("%s[%q]: %s", field, entry, setting.Text))
		default:
			messages = append(messages, field+": "+setting.Text)
		}
	}
	return errors.New(strings.Join(messages, "; "))
}
