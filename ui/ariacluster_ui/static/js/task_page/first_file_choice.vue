<template>
  <section
    v-if="task.file_choice === 'ready' && choice"
    class="ac-card ac-first-choice"
    :aria-label="t('task.choose_files')"
  >
    <header>
      <div>
        <h2>{{ t('task.choose_files') }}</h2>
        <p class="ac-muted">{{ t('task.choice.text') }}</p>
      </div>
      <button
        type="button"
        class="ac-button ac-primary"
        :disabled="!wanted.length"
        @click="$emit('start', { files: wanted })"
      >
        <Icon name="play" />{{ t('task.choice.start') }}
      </button>
    </header>
    <p v-for="warning in choice.warnings" :key="warning" class="ac-warning">{{ warning }}</p>
    <FileChoice :files="choice.files" v-model="wanted" />
  </section>
  <div v-else class="ac-card ac-empty" role="status">
    <Icon name="hourglass" />
    <b>{{ t('task.choice.fetching') }}</b>
    <p>{{ t('task.choice.fetching_text') }}</p>
  </div>
</template>
