// Counts the words on standard input, and prints the counts as JSON.

fun main() {
    var words = 0
    val distinct = HashSet<String>()

    for (line in generateSequence(::readlnOrNull)) {
        for (word in line.splitToSequence(' ', '\t', '\r').filter { it.isNotEmpty() }) {
            words += 1
            distinct.add(word)
        }
    }

    println("""{"words":$words,"distinct":${distinct.size}}""")
}
