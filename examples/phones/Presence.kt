// Presence for an Android app. Copy this file; docs/clients/phones.md explains it.

import java.io.IOException
import java.net.HttpURLConnection
import java.net.URI
import java.net.URLEncoder
import java.util.UUID
import java.util.concurrent.ConcurrentHashMap
import java.util.concurrent.Semaphore
import java.util.concurrent.TimeUnit
import kotlin.concurrent.thread
import org.json.JSONObject

/** Draw a status that is not `certain` as doubtful. `details` has its text, devices and more. */
data class Friend(val user: String, val status: String, val certain: Boolean, val details: JSONObject)

class Refused(val status: Int, val retryMs: Long, body: String) : IOException("$status $body") {
    /** Whether a name in the request is forbidden or invalid. */
    val isAboutName = (status == 403 && "\"target\"" in body) || (status == 400 && "ids[" in body)
}

/** Make one for each login. The functions are called on any thread. */
class Presence(
    private val url: String,
    private val user: String,
    private val fetchToken: () -> String,
    private val onFriends: (List<Friend>) -> Unit,
    /** Returns a permit for those of these users that she may watch. Leave it out if her token opens them. */
    private val fetchPermit: ((List<String>) -> String)? = null,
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
    private val permits = ConcurrentHashMap<List<String>, String>()
    private var shown = mapOf<List<String>, List<Friend>>() // By group.

    init {
        thread(isDaemon = true) { keepBeating() }
    }

    /** Call this when the app shows, and again when the friends or the activities change. */
    fun foreground(friends: List<String>) = enter(State.FOREGROUND, friends)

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
        if (next == State.FOREGROUND) {
            val known = shown.values.flatten().associateBy { it.user }
            shown = groupsOf(friends).associateWith { group -> group.mapNotNull(known::get) }
            permits.keys.retainAll(shown.keys)
            for (group in shown.keys) thread(isDaemon = true) { keepWatching(own, group) }
            if (friends.isEmpty()) onFriends(listOf())
        } else {
            shown = shown.mapValues { doubted(it.value) }
            onFriends(shown.values.flatten())
        }
    }

    /** Each group has its own poll and permit, since proxies refuse a URL or header of over 8 kB. */
    private fun groupsOf(friends: List<String>): Collection<List<String>> {
        var size = 0
        return friends.distinct().groupBy { size += escape(it).length + 3; size / 4_000 }.values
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

    private fun keepWatching(own: Int, group: List<String>) {
        var allowed = group
        var wait = ""
        var wasRefused = false
        while (watch == own) {
            try {
                if (fetchPermit == null) {
                    if (wasRefused) tokenAfter(token)
                } else if (wasRefused || !permits.containsKey(group)) {
                    permits[group] = checked(fetchPermit.invoke(group), "fetchPermit")
                }
                if (wasRefused) allowed = allowedOf(own, group, permits[group])
                val refused = (group - allowed.toSet()).map {
                    friendOf(JSONObject().put("user", it).put("status", "unknown").put("certain", false))
                }
                if (allowed.isEmpty()) return show(own, group, refused)
                val answer = request("GET", pathOf(allowed) + wait, permits[group])
                wait = "&wait=25s&cursor=" + escape(answer.getString("cursor"))
                wasRefused = false
                val users = answer.getJSONArray("users")
                show(own, group, List(users.length()) { friendOf(users.getJSONObject(it)) } + refused)
            } catch (error: Exception) {
                wait = ""
                if (!wasRefused && error is Refused && (error.status in listOf(401, 403) || error.isAboutName)) {
                    wasRefused = true // The token or permit may only have expired, or lack a new friend.
                } else {
                    show(own, group, null)
                    if (watch == own) Thread.sleep(pauseAfter(error))
                }
            }
            // Busy friends must not use up the battery. And a revocation covers all of its second.
            Thread.sleep(1_000)
        }
    }

    /** One refused name fails a whole request, so halve the list until that name is alone. */
    private fun allowedOf(own: Int, names: List<String>, permit: String?): List<String> = try {
        if (watch == own) request("GET", pathOf(names), permit)
        names
    } catch (error: Refused) {
        if (!error.isAboutName) throw error
        if (names.size == 1) listOf<String>().also { onError(error) }
        else names.chunked((names.size + 1) / 2).flatMap { allowedOf(own, it, permit) }
    }

    /** Without news, the last statuses stay, and become uncertain. */
    @Synchronized
    private fun show(own: Int, group: List<String>, news: List<Friend>?) {
        if (watch != own) return
        shown = shown + (group to (news ?: doubted(shown.getValue(group))))
        onFriends(shown.values.flatten())
    }

    private fun doubted(friends: List<Friend>) = friends.map { it.copy(certain = false) }

    private fun friendOf(one: JSONObject) = Friend(one.getString("user"), one.getString("status"), one.getBoolean("certain"), one)

    private fun pathOf(names: List<String>) = "/v1/users?ids=" + names.joinToString(",") { escape(it) }

    private fun pauseAfter(error: Exception): Long {
        onError(error)
        return ((error as? Refused)?.retryMs ?: 0) + (1_000L..5_000L).random()
    }

    /** If the fetch fails, the old token stays, since it may still serve the heartbeats. */
    private fun tokenAfter(old: String?): String = synchronized(fetching) {
        token?.takeIf { it != old } ?: checked(fetchToken(), "fetchToken").also { token = it }
    }

    /** A proxy's error page is a failed fetch. It cannot be sent, so no 401 would ever replace it. */
    private fun checked(fetched: String, source: String): String {
        val text = fetched.trim()
        if (!Regex("""[\w=-]+\.[\w=-]+\.[\w=-]+|dev:[ -~]+""").matches(text)) {
            throw IOException("$source returned no JWT; return only that, and throw if your backend fails")
        }
        if (text.length > 16_000) throw IOException("$source returned too much for a header; let it name fewer users")
        return text
    }

    /** The body is made once the token is there, since the app may have left the screen meanwhile. */
    private fun request(
        method: String, path: String, permit: String? = null, mayRetry: Boolean = true, body: (() -> JSONObject)? = null
    ): JSONObject {
        val bearer = token ?: tokenAfter(null)
        val http = URI(url.trimEnd('/') + path).toURL().openConnection() as HttpURLConnection
        http.requestMethod = method
        http.connectTimeout = 5_000
        http.readTimeout = if ("&wait=" in path) 30_000 else 5_000
        http.setRequestProperty("Authorization", "Bearer $bearer")
        if (permit != null) http.setRequestProperty("Presence-Permit", permit)
        if (body != null) {
            http.setRequestProperty("Content-Type", "application/json")
            http.doOutput = true
            http.outputStream.use { it.write(body().toString().toByteArray()) }
        }
        val status = http.responseCode
        val stream = if (status == 200) http.inputStream else http.errorStream
        val text = stream?.bufferedReader()?.use { it.readText() } ?: ""
        if (status == 200) return JSONObject(text)
        if (status == 401 || (status == 403 && "?ids=" !in path)) { // A poll sees to its own 403.
            if (token == bearer) token = null
            if (mayRetry) return request(method, path, permit, false, body)
        }
        throw Refused(status, 1_000L * http.getHeaderFieldInt("Retry-After", if (status in 400..403) 10 else 0), text)
    }

    private fun escape(name: String) = URLEncoder.encode(name, "UTF-8").replace("+", "%20")
}
