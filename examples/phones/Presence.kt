// Presence for an Android app. Copy this file; docs/clients/phones.md explains it.

import java.io.IOException
import java.net.HttpURLConnection
import java.net.URI
import java.net.URLEncoder
import java.util.UUID
import java.util.concurrent.Semaphore
import java.util.concurrent.TimeUnit
import kotlin.concurrent.thread
import org.json.JSONObject

/** Draw a status that is not `certain` as doubtful. `details` has its text, devices and more. */
data class Friend(val user: String, val status: String, val certain: Boolean, val details: JSONObject)

class Refused(val status: Int, val retryMs: Long, body: String) : IOException("$status $body")

/** Make one for each login. The three functions are called on any thread. */
class Presence(
    private val url: String,
    private val user: String,
    private val fetchToken: () -> String,
    private val onFriends: (List<Friend>) -> Unit,
    private val onError: (Exception) -> Unit
) {
    private enum class State { FOREGROUND, BACKGROUND, CLOSED }

    /** {name: data}. The next heartbeat carries them. */
    @Volatile var activities = JSONObject()

    private val session = UUID.randomUUID().toString()
    private val changed = Semaphore(0)
    private val fetching = Any()
    @Volatile private var state = State.BACKGROUND
    @Volatile private var token: String? = null
    // A loop ends when this changes. An interrupt would not do: Android's HTTP library swallows it.
    @Volatile private var watch = 0
    private var shown = listOf<Friend>()

    init {
        thread(isDaemon = true) { keepBeating() }
    }

    /** Call this when the app shows, and again when the friends or the activities change. */
    fun foreground(friends: List<String>) = enter(State.FOREGROUND, friends.toList())

    fun background() = enter(State.BACKGROUND)

    /** Ends the session, as at a logout. */
    fun close() = enter(State.CLOSED)

    // These two block and can throw, so keep them off the main thread.
    fun intent(): String = request("GET", "/v1/users/${escape(user)}/intent").getString("status")

    fun setIntent(status: String) {
        request("PUT", "/v1/users/${escape(user)}/intent") { JSONObject().put("status", status) }
    }

    @Synchronized
    private fun enter(next: State, friends: List<String> = listOf()) {
        if (state == State.CLOSED) return
        state = next
        changed.release()
        val own = ++watch
        if (friends.isEmpty()) show(own, null) else thread(isDaemon = true) { keepWatching(own, friends) }
    }

    /** One thread sends all heartbeats, so that an earlier one cannot overtake the last. */
    private fun keepBeating() {
        var onlineUntil = 0L
        while (state != State.CLOSED) {
            var pauseMs = Long.MAX_VALUE
            try {
                // Once the lease is over, a late `away` would begin a new session.
                if (state == State.FOREGROUND || System.currentTimeMillis() < onlineUntil) {
                    var isOnline = false
                    val answer = request("POST", "/v1/heartbeat") {
                        isOnline = state == State.FOREGROUND
                        if (isOnline) onlineUntil = System.currentTimeMillis() + 75_000
                        JSONObject().put("session", session).put("device", "mobile").put("activities", activities)
                            .put("status", if (isOnline) "online" else "away")
                            .put("lease", if (isOnline) "75s" else "15s")
                    }
                    if (isOnline) pauseMs = answer.getLong("beat_ms") else onlineUntil = 0
                }
            } catch (error: Exception) {
                if (error is Refused && error.status == 409) close() // The backend has kicked it.
                pauseMs = pauseAfter(error)
            }
            changed.tryAcquire(pauseMs, TimeUnit.MILLISECONDS)
            changed.drainPermits()
        }
        runCatching { request("DELETE", "/v1/heartbeat?session=$session") } // Or the lease ends it.
    }

    private fun keepWatching(own: Int, friends: List<String>) {
        val path = "/v1/users?ids=" + friends.joinToString(",") { escape(it) }
        var wait = ""
        while (watch == own) {
            try {
                val answer = request("GET", path + wait)
                wait = "&wait=25s&cursor=" + escape(answer.getString("cursor"))
                val users = answer.getJSONArray("users")
                show(own, (0 until users.length()).map(users::getJSONObject).map {
                    Friend(it.getString("user"), it.getString("status"), it.getBoolean("certain"), it)
                })
                Thread.sleep(1_000) // Busy friends must not use up the battery.
            } catch (error: Exception) {
                wait = ""
                show(own, null)
                if (watch == own) Thread.sleep(pauseAfter(error))
            }
        }
    }

    /** Without news, the last statuses stay, and become uncertain. */
    @Synchronized
    private fun show(own: Int, news: List<Friend>?) {
        if (watch != own) return
        shown = news ?: shown.map { it.copy(certain = false) }
        onFriends(shown)
    }

    private fun pauseAfter(error: Exception): Long {
        onError(error)
        return ((error as? Refused)?.retryMs ?: 0) + (1_000L..5_000L).random()
    }

    /** The body is made once the token is there, since the app may have left the screen meanwhile. */
    private fun request(method: String, path: String, mayRetry: Boolean = true, body: (() -> JSONObject)? = null): JSONObject {
        val bearer = synchronized(fetching) { token ?: fetchToken().also { token = it } }
        val http = URI(url.trimEnd('/') + path).toURL().openConnection() as HttpURLConnection
        http.requestMethod = method
        http.connectTimeout = 5_000
        http.readTimeout = if ("&wait=" in path) 30_000 else 5_000
        http.setRequestProperty("Authorization", "Bearer $bearer")
        if (body != null) {
            http.setRequestProperty("Content-Type", "application/json")
            http.doOutput = true
            http.outputStream.use { it.write(body().toString().toByteArray()) }
        }
        val status = http.responseCode
        val stream = if (status == 200) http.inputStream else http.errorStream
        val text = stream?.bufferedReader()?.use { it.readText() } ?: ""
        if (status == 200) return JSONObject(text)
        if (status == 401 || status == 403) { // The token has expired, or lacks a new friend.
            if (token == bearer) token = null
            if (mayRetry) return request(method, path, false, body)
        }
        throw Refused(status, 1_000L * http.getHeaderFieldInt("Retry-After", if (status in 400..403) 10 else 0), text)
    }

    private fun escape(name: String) = URLEncoder.encode(name, "UTF-8").replace("+", "%20")
}
