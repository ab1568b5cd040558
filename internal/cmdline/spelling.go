package cmdline

// Nearest is the known name that a mistyped one is most like, the first of equals,
// and "" where more than most bytes would have to change.
func Nearest(typed string, known []string, maxDistance int) string {
	nearest, least := "", maxDistance+1
	for _, name := range known {
		if d := editDistance(typed, name); d < least {
			nearest, least = name, d
		}
	}
	return nearest
}

// Suggest asks whether a known name was meant that a mistyped one is like, and is otherwise
// where there is none.
func Suggest(typed string, known []string, maxDistance int, fallback string) string {
	if like := Nearest(typed, known, maxDistance); like != "" {
		return "did you mean " + like + "?"
	}
	return fallback
}

// editDistance is how many bytes have to be added, left out or changed to make b of a
// (Levenshtein's).
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			change := diagonal
			if a[i] != b[j] {
				change++
			}
			diagonal = row[j+1]
			row[j+1] = min(change, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
