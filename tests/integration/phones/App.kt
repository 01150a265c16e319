// An app that obeys the lines of its input. As on Android, OkHttp is behind HttpURLConnection.

import java.net.URI
import java.net.URL
import org.json.JSONObject

@Suppress("DEPRECATION")
fun main() {
    URL.setURLStreamHandlerFactory(okhttp3.OkUrlFactory(okhttp3.OkHttpClient()))
    val lines = System.`in`.bufferedReader()
    val (url, tokens, user, friend) = List(4) { lines.readLine() }
    val presence = Presence(
        url,
        user,
        fetchToken = { URI(tokens).toURL().readText() },
        onFriends = { all -> all.forEach { println("${it.status} ${it.certain}") } },
        onError = System.err::println
    )
    presence.activities = JSONObject().put("game", JSONObject())
    println("started")
    for (line in lines.lineSequence()) when (line) {
        "foreground" -> presence.foreground(listOf(friend))
        "background" -> presence.background()
        "close" -> presence.close()
        else -> presence.setIntent(line).also { println("intent ${presence.intent()}") }
    }
}
