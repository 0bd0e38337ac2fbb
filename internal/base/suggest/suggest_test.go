package suggest

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyNearMissesAreSuggested(t *testing.T) {
	valid := []string{"ca", "run", "pause", "status", "resend", "deliveries", "max_disk", "archive", "archive_format"}
	for typed, want := range map[string]string{
		"CA":         "ca",
		"maxDisk":    "max_disk",
		"rnu":        "run",
		"paus":       "pause",
		"pausse":     "pause",
		"statis":     "status",
		"delivereis": "deliveries",
		"deliverys":  "deliveries",
		"deliv":      "deliveries",
		"":           "",
		"--":         "",
		"prun":       "",
		"cat":        "",
		"parse":      "", // A wrong letter makes another short word.
		"reset":      "", // Two edits are too many for its length.
		"del":        "",
		"arch":       "", // It abbreviates two words.
		"größe":      "",
	} {
		assert.Equal(t, want, BySpelling(typed, valid), typed)
	}

	assert.Equal(t, "post_token", BySpelling("post_tokn", []string{"host_token", "post_token"}))
}

func TestSynonymsWinWhereTheyAreValid(t *testing.T) {
	synonyms := []Synonym{
		{Guesses: "server start_up", Word: "run"},
		{Guesses: "stop", Advice: "press Ctrl-C"},
	}
	assert.Equal(t, "did you mean run?", Advice("server", []string{"serve", "run"}, synonyms))
	assert.Equal(t, "did you mean run?", Advice("StartUp", []string{"run"}, synonyms))
	assert.Equal(t, "did you mean serve?", Advice("server", []string{"serve"}, synonyms))
	assert.Equal(t, "press Ctrl-C", Advice("stop", nil, synonyms))
	assert.Empty(t, Advice("start", []string{"run"}, synonyms))
}
