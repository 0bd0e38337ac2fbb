package capture

import (
	"regexp"
	"slices"
	"strings"
)

// This file guesses from names which columns hold secrets. It errs towards hiding.

var (
	// secretName matches tables and columns that are secret themselves.
	secretName = regexp.MustCompile(`passw|passphrase|passcode|secret|token|credential|cookie|session|` +
		`two ?fa|apikey|privatekey|pwd|pass\b|keys?\b|` +
		`\b(pw|pin|salt|rand|hash|hashes|hashed|digest|[th]?otp|2 fa|mfa|jwt|nonce|` +
		`encrypted|recovery|creds|ssn|cvv|cvc|iban|sk)s?\b|` +
		`mnemonic|magic ?(link|url|code)|(credit|debit) ?card|(card|\bcc) ?(number|num|no|nr)s?\b|` +
		`security ?(question|answer)|` +
		`\b(access|auth|authorization|activation|backup|confirmation|invite|invitation|` +
		`reset|security|verification) (code|stamp)s?\b`)

	// foreignPassword matches the word for password in other languages. It is applied to the
	// lower-cased name, because splitWords drops the letters outside ASCII.
	foreignPassword = regexp.MustCompile(`kennwort|contrase|senha|mot.?de.?passe|wachtwoord|hasło|heslo|` +
		`jelsz[oó]|l[oö]senord|passord|adgangskode|salasana|[sş]ifre|` +
		`(^|[^a-z])(clave|haslo|mdp|parola?)([^a-z]|$)|пароль|密码|密碼|パスワード|비밀번호`)

	// containerName matches columns that often have a secret inside: configuration, connection
	// strings, and documents without a fixed form.
	containerName = regexp.MustCompile(`config|setting|preference|header|webhook|connection|` +
		`authori[sz]ation|authenticat|auth\b|\boauth|\bconn(ect)? ?str|` +
		`\b(db|database|jdbc|mongo|mongodb|postgres|mysql|redis|amqp|broker|smtp|ldap|` +
		`proxy|hook|remote|clone) ?(url|uri|address)|` +
		`\b(conf|cfg|options|opts|pref|param|parameter|properties|props|env|environment|vars|variables|` +
		`dsn|conn|bearer|cert|certificate|pem|psk|hmac|` +
		`signature|seed|attributes|attrs|meta|metadata|extra)s?\b|\bdata$`)

	// settingsTable matches tables of which any column may have a secret inside.
	settingsTable = regexp.MustCompile(`config|setting|preference|webhook|meta(data)?\b|options\b|` +
		`\b(conf|cfg|option|pref|param|parameter|property|properties|env|variable|var|` +
		`kv|kvstore|key ?value|cache|integration|connection|data ?source)s?\b`)

	// nameColumn and valueColumn match the two columns of a key-value table.
	nameColumn = regexp.MustCompile(`(key|name)s?$|` +
		`\b(k|option|setting|param|parameter|property|variable|attribute|field|item|slug|code|label|type|path)$`)
	valueColumn = regexp.MustCompile(`value|\b(v|val|vals)\b`)

	// harmlessColumn matches ids, names of settings, and timestamps.
	harmlessColumn = regexp.MustCompile(`\b(id|uuid|at)$|^(created|updated|modified)\b|` +
		`^((option|setting|config|param) )?name$`)

	wordPattern      = regexp.MustCompile(`[A-Z]?[a-z]+|[0-9]+`)
	pluralAcronym    = regexp.MustCompile(`([A-Z]{2})s([^a-z]|$)`)
	separatorPattern = regexp.MustCompile(`[^a-z0-9]+`)
)

// splitWords splits a name into lower-case words: "userAPIKey" becomes "user api key".
func splitWords(name string) string {
	name = pluralAcronym.ReplaceAllString(name, "${1}S$2") // This keeps "IDs" in one word.
	name = wordPattern.ReplaceAllString(name, " $0 ")
	return strings.TrimSpace(separatorPattern.ReplaceAllString(strings.ToLower(name), " "))
}

// LooksSecret reports whether the name of a column or a table suggests a secret.
func LooksSecret(name string) bool {
	return secretName.MatchString(splitWords(name)) || foreignPassword.MatchString(strings.ToLower(name))
}

// secretColumns guesses from their names which captured columns may hold secrets. That includes
// columns such as "password" and "config", and the values in a table of settings.
func (s *tableSchema) secretColumns(table string) (names []string) {
	isSettingsTable, mayBeKeyValueTable := s.classifyTable(table)

	for i, column := range s.Columns {
		words := splitWords(column)
		isKey := i < s.KeyCount
		isValueColumn := mayBeKeyValueTable && valueColumn.MatchString(words)
		holdsSetting := !isKey && (isSettingsTable || isValueColumn)
		mayContainSecret := (holdsSetting || containerName.MatchString(words)) && !harmlessColumn.MatchString(words)
		if LooksSecret(column) || mayContainSecret {
			names = append(names, column)
		}
	}
	return names
}

// classifyTable guesses from names whether a table stores settings, which often include secrets. In
// a settings table, any column may have them. In a key-value table, only a column such as "value"
// does.
func (s *tableSchema) classifyTable(table string) (isSettingsTable, mayBeKeyValueTable bool) {
	isSettingsTable = LooksSecret(table) || settingsTable.MatchString(splitWords(table))
	hasNameColumn := false
	dataColumns := 0 // It leaves out the first key column, ids and timestamps.
	for i, column := range slices.Concat(s.Columns, s.uncapturedColumns) {
		words := splitWords(column)
		if nameColumn.MatchString(words) {
			hasNameColumn = true
		}
		if words == "key" || words == "k" {
			isSettingsTable = true
		}
		if i > 0 && !harmlessColumn.MatchString(words) {
			dataColumns++
		}
	}
	return isSettingsTable, hasNameColumn || dataColumns == 1
}
