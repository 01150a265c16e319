// An app that obeys the lines of its input. As on Android, OkHttp is behind HttpURLConnection.

import java.net.URL
import java.net.URLEncoder
import org.json.JSONObject

@Suppress("DEPRECATION")
fun main() {
    URL.setURLStreamHandlerFactory(okhttp3.OkUrlFactory(okhttp3.OkHttpClient()))
    val lines = System.`in`.bufferedReader()
    val (url, tokens, user, credentials) = List(4) { lines.readLine() }
    val backend = okhttp3.OkHttpClient()
    // Like many apps, it does not look at the status of the answer.
    fun fetch(names: List<String>): String {
        val query = names.joinToString("&") { "user=" + URLEncoder.encode(it, "UTF-8") }
        return backend.newCall(okhttp3.Request.Builder().url("$tokens?$query").build()).execute().body()!!.string()
    }
    val presence = Presence(
        url,
        user,
        fetchToken = { fetch(listOf()) },
        onFriends = { all -> println(all.joinToString(";") { "${it.status} ${it.certain}" }) },
        fetchPermit = if (credentials == "permits") ::fetch else null,
        onError = System.err::println
    )
    presence.activities = JSONObject().put("game", JSONObject())
    println("started")
    for (line in lines.lineSequence()) when (line.substringBefore('\t')) {
        "foreground" -> presence.foreground(line.split('\t').drop(1))
        "background" -> presence.background()
        "close" -> presence.close()
        else -> presence.setIntent(line).also { println("intent ${presence.intent()}") }
    }
}
