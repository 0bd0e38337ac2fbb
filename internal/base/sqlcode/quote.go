package sqlcode

import "strings"

// QuoteName quotes an identifier with backticks. In double quotes, SQLite would read the name of a
// missing column as a string.
func QuoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }
