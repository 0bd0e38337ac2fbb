package parked

import "unicode/utf8"

// MaxReasonLength limits the characters of the reason that an operator gives for an action.
const MaxReasonLength = 1000

// IsReasonTooLong reports whether a reason exceeds MaxReasonLength.
func IsReasonTooLong(reason string) bool { return utf8.RuneCountInString(reason) > MaxReasonLength }
