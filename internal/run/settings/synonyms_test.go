package settings

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAdviceForUnknownKeys(t *testing.T) {
	for text, want := range map[string]string{
		"deliver: { a: { worker: true } }":      "worker; write pull: true",
		"worker: { pull: true }":                "worker; workers need a pull target",
		"deliver: { a: { rateLimit: 5/s } }":    "did you mean rate?",
		"deliver: { a: { filter: .a } }":        "did you mean when?",
		"capture: { a: { filter: a } }":         "did you mean where?",
		"deliver: { a: { timout: 5s } }":        "did you mean timeout?",
		"max-disk: 1GB":                         "did you mean max_disk?",
		"retries: 3":                            "did you mean attempts? (a target's keys go below",
		"format: json":                          "format; valid keys:", // two edits from forget
		"deliver: { a: { name: crm } }":         "name; valid keys:",   // two edits from rate
		"notify: { command: go, worker: true }": "worker; valid keys:",
	} {
		_, err := load(t, text)
		assert.ErrorContains(t, err, want, text)
	}
}

func TestSynonymsNameExistingKeys(t *testing.T) {
	keys := slices.Concat(keysBelow(""), targetKeys(), captureKeys(), scheduleKeys())
	for _, synonym := range keySynonyms {
		assert.Contains(t, keys, synonym.Word)
	}
}
