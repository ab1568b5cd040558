package cmdline

// Nearest returns the known name with the smallest edit distance to typed, the first in case of a
// tie. It returns "" if every distance exceeds maxDistance.
func Nearest(typed string, known []string, maxDistance int) string {
	nearest, least := "", maxDistance+1
	for _, name := range known {
		if d := editDistance(typed, name); d < least {
			nearest, least = name, d
		}
	}
	return nearest
}

// Suggest returns "did you mean NAME?" for the Nearest name, or fallback if there is none.
func Suggest(typed string, known []string, maxDistance int, fallback string) string {
	if like := Nearest(typed, known, maxDistance); like != "" {
		return "did you mean " + like + "?"
	}
	return fallback
}

// editDistance returns the Levenshtein distance between a and b, in bytes.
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
